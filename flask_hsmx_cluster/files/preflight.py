"""Checks whether this gateway has what file replication needs, before it forms or joins a cluster.

:mod:`.alarms` repeats the check of the ssh login while the cluster runs.
"""

import os
import pwd
import shutil
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from ..core.agent_config import AgentConfig
from ..core.i18n.sentence import Sentence
from ..errors import Finding, RequestRefused
from .access import build_access_remedy
from .config import Files, compile_exclusions, compile_intended_exclusions, is_local_file, read_files_config
from .disk.walk import walk, walk_shared
from .transport.dry_run import printable_path
from .transport.ssh import parse_public_key

#: Counting stops at this number of files, so that it takes a second or so.
MAX_COUNTED_FILES = 100_000
LOGIN_REMEDY = Sentence(
    "Install openssh-server. Give the agent's user the shell /bin/sh, and the agent's state "
    "directory as its home directory."
)


def check_files(config: AgentConfig) -> Iterator[Finding]:
    """Check the programs, the ssh login and the directories that file replication needs.

    No finding blocks a join, because the cluster also works without file replication.
    """
    if not config.files:
        return
    files = read_files_config(config.files)
    for program, package in (("rsync", "rsync"), ("ssh", "openssh-client")):
        if shutil.which(program) is None:
            yield Finding(
                "files_program",
                Sentence(
                    "%(program)s is not installed on %(node_name)s: files are not copied.",
                    program=program,
                    node_name=config.node_name,
                ),
                Sentence("Install %(package)s.", package=package),
                blocking=False,
            )
    if obstacle := find_ssh_login_problem(config.state_dir, host_key(files)):
        yield Finding(
            "files_login",
            Sentence(
                "The other gateway cannot log in to %(node_name)s to copy files: %(wrong)s.",
                node_name=config.node_name,
                wrong=obstacle,
            ),
            LOGIN_REMEDY,
            blocking=False,
        )
    for tree in files.trees:
        if not os.access(tree.path, os.R_OK | os.W_OK | os.X_OK):
            text = Sentence(
                "%(path)s on %(node_name)s is missing, or the agent's user cannot read and write it.",
                path=tree.path,
                node_name=config.node_name,
            )
            yield Finding("files_directory", text, build_access_remedy(tree.path), blocking=False)


def count_files(config: AgentConfig) -> int | None:
    """Return the number of files in the shared directories, without excluded ones; None if none is shared."""
    if not (trees := read_files_config(config.files).trees):
        return None
    entries = (entry for tree in trees for _path, entry in walk_shared(tree.path, tree.exclude, tree.include))
    files = (entry for entry in entries if entry.is_file(follow_symlinks=False))
    return sum(1 for _file in islice(files, MAX_COUNTED_FILES))


def list_files_local_by_name(files: Files) -> list[str]:
    """Return the paths in the shared directories that only the built-in list of names leaves out."""
    found = []
    for tree in files.trees:
        is_excluded = compile_exclusions((), tree.include).fullmatch
        entries = walk(tree.path, compile_intended_exclusions(tree.exclude).fullmatch, is_leaf=is_excluded)
        found += sorted(
            f"{tree.path}/{printable_path(path)}"
            for path, entry in islice(entries, MAX_COUNTED_FILES)
            if is_excluded(entry.name)
            or (is_local_file(path, tree.include) and not entry.is_dir(follow_symlinks=False))
        )
    return found


def host_key(files: Files) -> str:
    """Return the local sshd's public host key, or ""."""
    try:
        return parse_public_key(Path(files.ssh_host_key).read_text())
    except OSError, ValueError, RequestRefused:
        return ""


def find_ssh_login_problem(state_dir: str, key: str) -> str:
    """Return why an ssh login as the agent's user would fail, or "". ``key`` comes from :func:`host_key`."""
    if not key:
        return Sentence("sshd has no readable host key")
    try:
        user = pwd.getpwuid(os.getuid())
    except KeyError:
        return Sentence("the agent's user has no system account")
    if os.path.realpath(user.pw_dir) != os.path.realpath(state_dir):
        return Sentence(
            "the home directory of the agent's user is %(pw_dir)s instead of %(state_dir)s",
            pw_dir=user.pw_dir,
            state_dir=state_dir,
        )
    if os.path.basename(user.pw_shell) in ("nologin", "false"):
        return Sentence("the shell of the agent's user is %(pw_shell)s, which runs no commands", pw_shell=user.pw_shell)
    return ""
