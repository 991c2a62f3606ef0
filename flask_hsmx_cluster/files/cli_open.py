"""``flask cluster files open``."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import click

from ..core.cli.app_use import reads_config
from ..core.cli.base import (
    Output,
    echo,
    refuse_development_pair,
    subcommand,
)
from ..core.web.state import state
from ..errors import RequestRefused, cause_of_errno
from .cli import files_group
from .config import Files, Tree, read_files_config


@reads_config
@subcommand(files_group)
@click.argument("directory")
@click.option(
    "--restore-readers",
    is_flag=True,
    help="Also let the users and groups of the default ACL read what is closed to them. "
    "Use it while both gateways have the same files.",
)
def _open(directory: str, restore_readers: bool) -> Output:
    """Open a shared directory to the agent.

    Run this as root, with the directory's real path. It changes no owner, opens no excluded name, and follows no link.
    """
    from .opening import Opening  # imported late: Windows cannot load it

    refuse_development_pair()
    if os.geteuid() != 0:
        raise RequestRefused("Only root may do this.", "Run it as root, for example with sudo.")
    config = state().agent_config()
    path = os.path.abspath(directory)
    tree = find_tree(read_files_config(config.files), path)
    try:
        opening = Opening(tree, Path(config.state_dir), restore_readers)
    except FileNotFoundError:
        raise RequestRefused("The agent is not installed.", "Run `flask cluster agent install` first.") from None
    opening.run(Path(path))
    opened, left = list(map(str, opening.opened)), {str(each): why for each, why in opening.left.items()}
    return Output({"opened": opened, "left": left}, lambda _reply: _print_opening(opened, left), failed=bool(left))


def find_tree(files: Files, path: str) -> Tree:
    """Return the shared directory that a path leads to.

    :raises ClusterError: there is none, or it cannot be shared.
    """
    for tree in files.trees:
        if os.path.realpath(tree.path) == os.path.realpath(path):
            _check_links(tree, path)
            return tree.resolved()
    declared = ", ".join(tree.path for tree in files.trees) or "none"
    raise RequestRefused(f"{path} is not a shared directory.", f"This gateway shares: {declared}")


def _check_links(tree: Tree, path: str) -> None:
    """Refuse a declared path that a user has pointed at somebody else's directory, such as the database's."""
    from .disk.entries import follow_links  # imported late, like the opening

    try:
        target, owners = follow_links(tree.path)
        trusted = (0, target.lstat().st_uid)
    except OSError as error:
        raise RequestRefused(f"Cannot open {tree.path}: {cause_of_errno(error.errno or 0)}.") from None
    if str(target) != os.path.realpath(path):  # the owners must be those of the links that lead there
        raise RequestRefused(f"{tree.path} was changed meanwhile.", "Repeat the command.")
    if foreign := [str(link) for link, owner in owners.items() if owner not in trusted]:
        raise RequestRefused(
            f"{tree.path} leads to {target} through a link that belongs neither to root nor to that directory's owner.",
            f"If that is the right directory, first run `{shlex.join(['chown', '-h', 'root', *foreign])}`.",
        )


def _print_opening(opened: list[str], left: dict[str, str]) -> None:
    for path in opened:
        echo(f"Opened {path}")
    for path, why in left.items():
        echo(f"Cannot open {path}: {why}.", err=True)
    if not opened and not left:
        echo("Nothing is closed.")
