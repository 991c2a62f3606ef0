"""Runs a program as an unprivileged user of a gateway, who can read the code wherever it lies.

A checkout or a Python below ``/root`` is closed to every other user. In the program's own mount namespace, and only
there, such a closed directory is covered by an empty one that holds what the program needs and nothing else.
"""

import contextlib
import os
import shlex
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path

from flask_hsmx_cluster.core.linux.interpreter import list_python_directories
from flask_hsmx_cluster.pppoe import pppd

REPOSITORY = Path(__file__).resolve().parents[2]

#: Users that no Debian machine has. All are in one group, so that the web app may use the agent's control socket.
AGENT_UID = 61001
WEB_UID = 61002
POSTGRES_UID = 61004
GROUP = 61000
#: The capabilities of an agent with shared files. The web app has none.
AGENT_CAPABILITIES = "-all,+net_admin,+net_raw,+lease"
NO_CAPABILITIES = "-all"
_NICENESS = -10
_TUN = Path("/dev/net/tun")


def command(uid: int, capabilities: str, machine: Path, argv: Sequence[str]) -> list[str]:
    """Return the command that runs ``argv`` as a user, in a mount namespace that may be changed.

    Each wrapper execs the next, so the final process is ``argv`` itself.

    :param machine: directory of the gateway; its file ``boot-id`` is what the kernel seems to say, and its file
        ``passwd``, if there is one, which users there seem to be. Likewise, ``tun`` is its /dev/net/tun, and ``peers``
        its /etc/ppp/peers.
    """
    drop = ["setpriv", f"--reuid={uid}", f"--regid={GROUP}", "--clear-groups", "--no-new-privs"]
    drop += [f"--{kind}={capabilities}" for kind in ("inh-caps", "ambient-caps", "bounding-set")]
    return ["sh", "-euc", "\n".join((*_mounts(machine), 'exec "$@"')), "sh", *drop, *argv]


def raise_priority(pid: int) -> None:
    """Give a process that has just started, and its session, the priority that the agent's unit asks for."""
    with contextlib.suppress(OSError):  # a container may forbid it, and a kernel may have no autogroups
        os.setpriority(os.PRIO_PROCESS, pid, _NICENESS)
        Path(f"/proc/{pid}/autogroup").write_text(str(_NICENESS))


def make_tun(machine: Path) -> None:
    """Give a gateway a /dev/net/tun that is open to all, where udev did not open this machine's own.

    Once per gateway, before its processes start: they start at the same time.
    """
    if _TUN.exists() and _TUN.stat().st_mode & 0o006 != 0o006 and not (tun := machine / "tun").exists():
        os.mknod(tun, stat.S_IFCHR | 0o666, _TUN.stat().st_rdev)
        tun.chmod(0o666)


def make_ppp_peers(machine: Path) -> None:
    """Give a gateway the options for pppd that ``agent install`` writes on a real one."""
    if pppd.PEER_PATH.parent.is_dir() and not (peers := machine / "peers").exists():
        peers.mkdir()
        peers.chmod(0o755)
        (peers / pppd.PEER_FILE).write_text("\n".join(pppd.PRIVILEGED))
        (peers / pppd.PEER_FILE).chmod(0o644)


def _mounts(machine: Path) -> Iterator[str]:
    yield "umask 022"
    yield _bind(machine / "boot-id", Path("/proc/sys/kernel/random/boot_id"))
    if (users := machine / "passwd").exists():
        yield _bind(users, Path("/etc/passwd"))
    if (tun := machine / "tun").exists():
        yield _bind(tun, _TUN)
    if (peers := machine / "peers").exists():
        yield _bind(peers, pppd.PEER_PATH.parent)
    needed = {path: closed for path in (REPOSITORY, *list_python_directories()) if (closed := _closed_ancestor(path))}
    for number, path in enumerate(needed):
        aside = machine / f"needed-{number}"
        yield f"mkdir -p {_quoted(aside)}"
        yield _bind(path, aside)
    for closed in set(needed.values()):
        yield f"mount -t tmpfs -o mode=755 none {_quoted(closed)}"
    for number, path in enumerate(needed):
        yield f"mkdir -p {_quoted(path)}"
        yield _bind(machine / f"needed-{number}", path)


def _closed_ancestor(path: Path) -> Path | None:
    """Return the outermost ancestor of a path that other users cannot enter."""
    way = (path, *path.parents)
    return next((each for each in reversed(way) if not each.stat().st_mode & stat.S_IXOTH), None)


def _bind(source: Path, target: Path) -> str:
    return f"mount --bind {_quoted(source)} {_quoted(target)}"


def _quoted(path: Path) -> str:
    return shlex.quote(str(path))
