"""Loads the app for ``flask cluster``, and chooses the command that gets the arguments."""

import sys

import click
from flask import current_app
from flask.cli import ScriptInfo

from ..core.cli import stdout
from ..core.web.state import EXTENSION_KEY
from ..entry_point import NAME, build_cluster_command
from ..host import scheduled_jobs
from ..installation import host_app
from .agent import prepare_process
from .app_group import cluster


def choose_command(context: click.Context, args: list[str]) -> click.Command:
    if host_app.is_own_command(args) and host_app.is_program(args):
        scheduled_jobs.skip_in_background(logs=args[0] in ("watch", "hooks", "load-app"))
        sys.addaudithook(scheduled_jobs.note_awaited_lock)
    if prepare_process(context.ensure_object(ScriptInfo), args):
        return cluster
    app = host_app.try_load_app(context, args)
    if app is None:
        return cluster
    if EXTENSION_KEY not in app.extensions and NAME in app.cli.commands:  # the host's command only has our name
        stdout.release()
    scheduled_jobs.resign_if_skipping()
    scheduled_jobs.report_won_locks(app)
    if not current_app:  # Push an app context, as Flask does for an app's own commands.
        context.with_resource(app.app_context())
    return build_cluster_command(app)
