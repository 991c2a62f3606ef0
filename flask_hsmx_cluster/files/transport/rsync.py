"""Builds rsync's command lines and configuration for the files worker. :mod:`.rsync_runner` runs the transfers.

With both transports, the sender is an rsync daemon: either ssh's forced command starts it for one connection, or it
listens on 873/tcp. The sender therefore enforces the exclusions, whatever the peer requests.
"""

import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from ..config import STAGING, TEMPORARY, Tree, render_path_filter_rules
from ..disk.modes import OUTGOING_CHMOD, RSYNC_CHMOD

#: The daemon's login name; not a system account.
USER = "hsmx-cluster"
#: The daemon's module with each tree's list of withheld readers. A tree's name has no dot.
_LISTS = "withheld.lists"
#: The daemon refuses these client options, because they follow links or read more than file contents.
_REFUSED = (
    "copy-links",
    "copy-dirlinks",
    "copy-unsafe-links",
    "keep-dirlinks",
    "copy-devices",
    "write-devices",
    "devices",
    "specials",
    "acls",
    "xattrs",
    "hard-links",
    "remove-source-files",
    "fake-super",
    "super",
    "log-file",
)
#: rsync's I/O timeout, in seconds.
IO_TIMEOUT_S = 10
#: Connect timeout, after which the next link is tried.
CONNECT_TIMEOUT_S = 3
_MAX_LIST_MB = 256
#: Changes, permissions, operation, size and name of each entry that is received, changed or deleted.
OUT_FORMAT = "%i%B %o %l %n"


@dataclass(frozen=True)
class Source:
    """An address of the peer to pull from.

    :param shell: the remote shell command; empty to connect to the daemon directly.
    :param port: the daemon's port.
    :param local: the local source address. It is used only for a direct connection to the daemon.
    :param password_file: the path of the file with the daemon's password.
    """

    host: str
    shell: str = ""
    port: int = 873
    local: str = ""
    password_file: str = ""

    def argv(self, tree: str) -> list[str]:
        """Return the connection options, followed by the source argument."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        if self.shell:
            return [f"--rsh={self.shell}", f"{host}::{tree}/"]
        own = [f"--address={self.local}"] if self.local else []
        own.append(f"--contimeout={CONNECT_TIMEOUT_S}")
        return [f"--port={self.port}", f"--password-file={self.password_file}", *own, f"{USER}@{host}::{tree}/"]


def render_rsyncd_config(
    trees: Sequence[Tree],
    served: dict[str, str],
    hosts: Sequence[str],
    lock_file: str,
    secrets_file: str = "",
    lists: str = "",
) -> str:
    """Return an ``rsyncd.conf`` that lets only the peer read the trees.

    :param served: the path of each tree's exclude file. Nothing of a tree is sent while its exclude file is missing.
    :param hosts: the peer's addresses; empty denies all access.
    :param secrets_file: the path of the password file, which only a daemon that listens on a port needs.
    :param lists: the directory with the lists of withheld readers.
    """
    lines = [
        "use chroot = no",
        "read only = yes",
        "list = no",
        "munge symlinks = yes",
        "max connections = 8",
        f"lock file = {lock_file}",
        f"timeout = {3 * IO_TIMEOUT_S}",
        "transfer logging = no",
        "max verbosity = 1",
        "reverse lookup = no",
        "forward lookup = no",
        f"refuse options = {' '.join(_REFUSED)}",
        f"hosts allow = {' '.join(hosts) or 'none.invalid'}",
        "hosts deny = *",
    ]
    login = [f"auth users = {USER}", f"secrets file = {secrets_file}", "strict modes = yes"] if secrets_file else []
    if lists:
        lines += [f"[{_LISTS}]", f"path = {lists}", *login]
    for tree in trees:
        lines += [f"[{tree.name}]", f"path = {tree.resolved().path}", f"exclude from = {served[tree.name]}"]
        lines += [f"outgoing chmod = {OUTGOING_CHMOD}", *login]
    return "\n".join(lines) + "\n"


def pull(
    rsync: str,
    source: Source,
    tree: Tree,
    rules: str,
    protected: str,
    *,
    paths: bool = False,
    scoped: bool = False,
    dry: bool = False,
    max_deletions: int = 0,
    backup_dir: str = "",
    checksum: bool = False,
    exact: bool = False,
    skipped: Iterable[bytes] = (),
) -> list[str]:
    """Return the command that updates the local copy of a tree.

    Files are renamed into place once all are complete and on disk. Owners, links and special files are not copied.
    An existing file keeps its mode, because only its owner could change it. A dry run lists the modes that differ.

    :param rules: the exclude file; local files that match it are kept.
    :param protected: the filter file of paths that may be replaced but not deleted.
    :param paths: only copy the NUL-terminated paths on standard input.
    :param scoped: treat only those paths, and all inside them, as if they were the whole tree.
    :param dry: make a dry run.
    :param max_deletions: the maximum number of deletions.
    :param backup_dir: the backup directory for replaced and deleted files; empty for no backup.
    :param checksum: compare contents instead of sizes and times.
    :param exact: compare times to the nanosecond.
    :param skipped: further paths to leave alone.
    """
    argv = [
        rsync,
        "--recursive",
        "--times",
        "--omit-dir-times",
        "--no-links",
        "--no-devices",
        "--no-specials",
        "--perms" if dry else "--no-perms",
        f"--chmod={RSYNC_CHMOD}",
        # The first rule that matches decides, and `rules` includes directories.
        *(f"--filter={os.fsdecode(rule)}" for rule in render_path_filter_rules(skipped).splitlines()),
        *(() if paths else (f"--filter=merge {protected}",)),
        f"--exclude-from={rules}",
        f"--max-size={tree.file_mb}m",
        f"--timeout={IO_TIMEOUT_S}",
        "--no-motd",
        f"--out-format={OUT_FORMAT}",
        "--outbuf=L",
    ]
    if dry:
        argv.append("--dry-run")
    else:
        # A file is received in TEMPORARY, and then waits in STAGING until all are complete.
        argv += [f"--partial-dir={STAGING}", "--delay-updates", f"--temp-dir={TEMPORARY}", "--fsync"]
        argv += ["--info=progress2", "--no-human-readable"]
    if paths:
        # These files have changed, even if size and mtime (in seconds) have not.
        argv += ["--from0", "--files-from=-", "--ignore-missing-args", "--ignore-times"]
    if scoped:
        argv += ["--from0", "--files-from=-", "--delete-missing-args" if max_deletions else "--ignore-missing-args"]
    if max_deletions:
        argv += ["--delete-delay", f"--max-delete={max_deletions}"]
    if backup_dir and not dry:
        argv += ["--backup", f"--backup-dir={backup_dir}"]
    if exact:
        argv.append("--modify-window=-1")
    if checksum:
        argv.append("--checksum")
    return [*argv, *source.argv(tree.name), f"{tree.resolved().path}/"]


def pull_withheld_list(rsync: str, source: Source, tree: Tree, target: str) -> list[str]:
    """Return the command that copies the peer's list of withheld readers to a file."""
    *options, module = source.argv(_LISTS)
    limits = [f"--timeout={IO_TIMEOUT_S}", f"--max-size={_MAX_LIST_MB}m"]
    return [rsync, "--ignore-times", "--no-motd", *limits, *options, module + tree.name, target]


def build_probe_command(rsync: str, source: Source) -> list[str]:
    """Return a command that succeeds if the peer's daemon answers. It copies nothing."""
    return [rsync, "--list-only", f"--timeout={IO_TIMEOUT_S}", *source.argv(_LISTS)]


def build_daemon_command(rsync: str, configuration: str, address: str, port: int) -> list[str]:
    """Return the command of a daemon that listens on one of this gateway's addresses."""
    return [rsync, "--daemon", "--no-detach", f"--config={configuration}", f"--address={address}", f"--port={port}"]
