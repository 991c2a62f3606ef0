"""The base of all commands: their group, ``--json``, option types, and error output."""

from __future__ import annotations

import getpass
import json
import os
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

import click
from flask.cli import AppGroup, ScriptInfo

from .. import entry_point, user
from ..errors import ChecksFailed, ClusterError, Finding, RequestRefused
from ..extension import state
from ..logs import to_journal
from ..settings import fields, parsing, rules
from ..settings import model as settings
from ..settings.warnings import virtual_mac_warnings
from ..text import status as words
from ..values import Json
from ..verbs import Argument
from . import host_app, nagios

Function = TypeVar("Function", bound=Callable[..., Any])
#: Read limit for a password, characters; longer than any valid one.
LONGEST_PASSWORD = 4096
#: The sections of ``--help``. A command that is not named here, such as a host's, is listed after them.
SECTIONS = {
    "Show the state": "status events watch history incident graphs services promise support",
    "Operate": "failover take-over maintenance rehearsal renewal",
    "Configure": "settings network pppoe firewall notify",
    "Data and files": "database files coverage verify migrate",
    "Form the cluster": "preflight create pairing-code join replace leave",
    "Install": "agent check",
}


class _Cluster(AppGroup):
    """The ``cluster`` group. It also prints errors raised before a command runs, such as a wrong configuration key."""

    def invoke(self, ctx: click.Context) -> Any:
        info = ctx.ensure_object(ScriptInfo)
        info.load_app = partial(host_app.load, info.load_app)  # type: ignore[method-assign]
        try:
            with user.acting(login_name()):
                return super().invoke(ctx)
        except ClusterError as error:
            complain(error)
            ctx.exit(1)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        unlisted = {name: command for name, command in sorted(self.commands.items()) if not command.hidden}
        width = max(map(len, unlisted), default=0)
        sections = {title: names.split() for title, names in SECTIONS.items()} | {"Other commands": list(unlisted)}
        for title, names in sections.items():
            rows = [
                (name.ljust(width), unlisted.pop(name).get_short_help_str(formatter.width - width - 6))
                for name in names
                if name in unlisted
            ]
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)


def login_name() -> str:
    """Return the name of the person at the command line, also behind ``sudo``."""
    try:
        return os.environ.get("SUDO_USER") or getpass.getuser()
    except (KeyError, OSError):  # a user id without a name, as in a container
        return f"uid {os.getuid()}"


cluster = _Cluster(entry_point.NAME, help=entry_point.HELP)


class Command(click.Command):
    """A command that prints errors as messages instead of tracebacks."""

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except ClusterError as error:
            if ctx.params.get("nagios_check"):
                nagios.report(nagios.Level.UNKNOWN, f"{error.message} {error.remedy}")
            if ctx.params.get("as_json"):
                print_json({"error": error.as_dict()})
            complain(error)
            ctx.exit(1)
        except click.ClickException as error:  # Flask does not find the app; its exit status 2 would mean "critical"
            if ctx.params.get("nagios_check"):
                nagios.report(nagios.Level.UNKNOWN, error.message)
            raise


def command(function: Callable[..., Any], group: click.Group = cluster) -> click.Command:
    """Make a command with the option ``--json`` out of a function. Its docstring begins with the short help."""
    name = function.__name__.strip("_").replace("_", "-")
    option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
    short_help = (function.__doc__ or "").strip().partition("\n")[0]
    return group.command(name, cls=Command, short_help=short_help)(option(function))


def say(text: str, *, err: bool = False) -> None:
    """Print a line."""
    click.echo(words.visible(text), err=err)


def complain(error: ClusterError) -> None:
    priority = "<3>" if to_journal() else ""  # syslog priority for journald
    say(f"{priority}Error: {error.message}", err=True)
    if isinstance(error, ChecksFailed):
        for finding in error.findings:
            print_finding(finding, err=True)
    elif error.remedy:
        say(f"{priority}{error.remedy}", err=True)


def print_finding(finding: Finding, *, err: bool = False) -> None:
    where = f" [{finding.field}]" if finding.field else ""
    say(f"  {'✕' if finding.blocking else '!'} {finding.text}{where}", err=err)
    if finding.remedy:
        say(f"    {finding.remedy}", err=err)


def print_json(data: Json) -> None:
    for line in json.dumps(data, indent=2, ensure_ascii=False).split("\n"):
        say(line)  # its escapes are JSON's, too


def call(verb: str, **arguments: Any) -> Json:
    return state().call(verb, **arguments)


def in_force() -> Json:
    """Return the agent's answer to ``settings``.

    :raises RequestRefused: this gateway is not in a cluster.
    """
    held = call("settings")
    if not held["formed"]:
        raise RequestRefused("This gateway is not in a cluster.", "Create a cluster, or join one.")
    return held


def read_password() -> str:
    """Return the first line of the input.

    :raises RequestRefused: it is not UTF-8.
    """
    try:
        return sys.stdin.readline(LONGEST_PASSWORD).rstrip("\r\n").removeprefix("\ufeff")
    except UnicodeDecodeError:
        raise RequestRefused("The password is not in UTF-8.", "Write it with another encoding.") from None


class Typed(click.ParamType):  # type: ignore[type-arg, unused-ignore]
    """An option whose text is read by a function of ``fields``."""

    def __init__(self, name: str, read: Callable[[str], Any]) -> None:
        self.name = name
        self._read = read

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        try:
            return self._read(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


END = Typed("ADDRESS/PREFIX@PORT", fields.end)


def ends(function: Function) -> Function:
    """Add the options for this gateway's link addresses."""
    for name, required, text in (
        ("--service", False, "Own address in the guest network."),
        ("--backup", False, "Own address on the backup link."),
        ("--sync", True, "Own address on the sync link."),
    ):
        function = click.option(name, type=END, required=required, help=text)(function)
    return function


def save(held: Json, wanted: Json, as_json: bool, **how: Any) -> None:
    """Check settings in dict form, propose them to the agent, and print the result.

    :param held: the agent's answer to ``settings``, on which they are based.
    :param how: further arguments of the verb ``propose``.
    """
    print_saved(propose(held, wanted, **how), len(wanted["nodes"]) > 1, as_json)


def print_saved(answer: Json, paired: bool, as_json: bool) -> None:
    """Print the result of saving settings, or of a dry run."""
    if as_json:
        return print_json(answer)
    if answer.get("dry_run"):
        print_differences(answer)
        for old, new in answer["moves"].items():
            say(f"{old} would stop answering. Use {new} instead.")
        return say("Nothing was saved." if answer["differences"] else "Nothing would change.")
    say(f"Saved as revision {answer['revision']}.")
    if not answer["delivered"] and paired:
        say("The other gateway is not reachable. It gets the settings automatically when it is back.")
    print_unconfirmed(answer.get("unconfirmed"))
    if answer["unprobed"]:
        say(words.unprobed(answer["unprobed"]))
    return None


def print_differences(found: Json) -> None:
    for line in found["differences"]:
        say(f"  {line['label']}: {line['before']} -> {line['after']}")
    if found["more_differences"]:
        say(f"  More changes: {found['more_differences']}")


def print_unconfirmed(waiting: Json | None) -> None:
    if waiting:
        say(
            f"The former settings return in {waiting['left_s']:.0f} s unless you run, on either gateway: "
            "flask cluster settings confirm"
        )
        if not waiting["on_both"]:
            say("Only this gateway can undo the change: the other gateway is unreachable or runs an older version.")


def propose(held: Json, wanted: Json, **how: Any) -> Json:
    """Check settings in dict form, propose them to the agent, and return its answer."""
    checked(wanted, held["node_id"])
    for warning in virtual_mac_warnings(held["settings"], wanted, call):
        print_finding(Finding(**warning), err=True)
    return call("propose", settings=wanted, base_revision=held["revision"], **how)


def checked(wanted: Json, node_id: str) -> None:
    """Raise if the settings are invalid; the agent checks them again."""
    findings = rules.check(settings.from_dict(wanted), {node_id: call("ports")["ports"]})
    if any(finding.blocking for finding in findings):
        raise ChecksFailed(findings)


def int_range(argument: Argument) -> click.IntRange:
    """Return the option type with the bounds of a verb's argument."""
    return click.IntRange(argument.schema["minimum"], argument.schema["maximum"])


class Time(click.types.IntParamType):
    """A duration, written in any unit and converted to a whole number of ``unit``."""

    def __init__(self, unit: str, within: click.IntRange | None = None) -> None:
        self._unit = unit
        self._number = within or click.INT
        self.name = self._number.name

    def get_metavar(self, *args: Any, **options: Any) -> str:  # its arguments differ between versions of Click
        return "TIME"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self._number.convert(parsing.parse_time(str(value), self._unit), param, ctx)
        except ValueError as error:
            self.fail(str(error), param, ctx)
