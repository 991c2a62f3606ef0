"""Builds OpenSSH's ``authorized_keys``, ``known_hosts`` and command line, with which the files worker runs rsync.

The agent's user logs in to the other gateway's ordinary sshd. Whatever it asks for, its key can do only one thing
there: start rsync as a read-only daemon, with the configuration that the sending gateway wrote.
"""

import re
import shlex
import shutil
from collections.abc import Sequence

from ...core.i18n.sentence import Sentence
from ...errors import ClusterError, RequestRefused

#: Accepted key types.
_KEY = re.compile(r"(ssh-ed25519|ecdsa-sha2-nistp(?:256|384|521)|ssh-rsa) ([A-Za-z0-9+/]{40,2000}={0,2})", re.ASCII)
#: The name of ssh's control socket. ssh expands %C to 40 characters and appends 17 more.
_CONTROL = "/to-%C"
_CONTROL_MORE = 55
_MAX_SOCKET_PATH = 107


def find_ssh_program(name: str) -> str:
    """Return the path of one of OpenSSH's programs, or raise :class:`ClusterError`."""
    if path := shutil.which(name):
        return path
    raise ClusterError(Sentence("ssh is not installed: files are not copied."), Sentence("Install openssh-client."))


def parse_public_key(text: object) -> str:
    """Validate a public key and strip its comment.

    :raises RequestRefused: it is invalid.
    """
    match = _KEY.match(text) if isinstance(text, str) else None
    if match is None or not (isinstance(text, str) and re.fullmatch(r"(?: [^\r\n]*)?\n?", text[match.end() :])):
        raise RequestRefused(
            Sentence("The ssh public key is invalid."), Sentence("Install the same version on both gateways.")
        )
    return f"{match[1]} {match[2]}"


def build_ssh_forced_command(rsync: str, configuration: str) -> str:
    """Return the only command that the peer may run over ssh, quoted for a shell."""
    return shlex.join([rsync, "--server", "--daemon", f"--config={configuration}", "."])


def render_authorized_keys(key: str, addresses: Sequence[str], command: str) -> str:
    """Return an ``authorized_keys`` that restricts the peer's key to its addresses and a forced command."""
    if not key or not addresses:
        return ""
    quoted = command.replace("\\", "\\\\").replace('"', '\\"')
    return f'restrict,from="{",".join(addresses)}",command="{quoted}" {key} hsmx-cluster\n'


def render_known_hosts(key: str, addresses: Sequence[str], port: int) -> str:
    """Return a ``known_hosts`` with only the peer's key, for each of its addresses."""
    names = (address if port == 22 else f"[{address}]:{port}" for address in addresses)
    return "".join(f"{name} {key}\n" for name in names) if key else ""


def build_ssh_command_for_rsync(ssh: str, directory: str, port: int, local: str) -> str:
    """Return rsync's remote shell command.

    :param directory: contains the key and ``known_hosts``.
    :param local: the source address.
    """
    options = {
        "BatchMode": "yes",
        "IdentitiesOnly": "yes",
        "IdentityFile": f"{directory}/key",
        "UserKnownHostsFile": f"{directory}/known_hosts",
        "GlobalKnownHostsFile": "/dev/null",
        "StrictHostKeyChecking": "yes",
        "UpdateHostKeys": "no",
        "PreferredAuthentications": "publickey",
        "ConnectTimeout": "3",
        "ServerAliveInterval": "1",
        "ServerAliveCountMax": "3",
        "ForwardAgent": "no",
        "ClearAllForwardings": "yes",
        "PermitLocalCommand": "no",
        "LogLevel": "ERROR",
    }
    # Reusing a connection saves the handshake, which takes longer than most passes.
    if len(f"{directory}{_CONTROL}") + _CONTROL_MORE < _MAX_SOCKET_PATH:
        options |= {"ControlMaster": "auto", "ControlPath": f"{directory}{_CONTROL}", "ControlPersist": "90"}
    parts = [ssh, "-F", "none", "-T", "-p", str(port), *(["-b", local] if local else [])]
    # rsync splits this text itself, by spaces and quotation marks.
    return " ".join([*parts, *(f"-o '{name}={value}'" for name, value in options.items())])
