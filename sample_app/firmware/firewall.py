"""The firewall: the file that the web app writes, the packet rules that the network daemon makes of it.

    {"rules": [{"action": "allow", "protocol": "tcp", "port": 22, "source": "10.99.0.2/32"}]}
    {"error": ""}

What no rule allows is dropped. The daemon answers in ``firewall-result.json``, beside its report on addresses.
"""

import json
import os
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

from flask_hsmx_cluster.firewall.check import Allowed, check, stated
from flask_hsmx_cluster.firewall.rules import Peer, Rule, Service, rules, services

from .models import FirewallRule
from .network import write_atomically

FILE = "firewall.json"
RESULT_FILE = "firewall-result.json"
TABLE = "firmware_firewall"
MAX_FILE = 64 * 1024
MAX_RULES = 100
#: A firmware of each kind: before 5.2.03, files may also go over an rsync daemon.
BEFORE = "5.2.02"
SINCE = "5.2.03"
VERSIONS = {"before": BEFORE, "since": SINCE}
#: Ports that guests also use on this gateway.
_GUESTS_PORTS = {80}
_VERDICTS = {"allow": "accept", "refuse": "drop"}
_NOTES = {"settings": "settings and pairing"}


# Rules of the cluster


def parse_peers(text: str) -> list[Peer]:
    """Return addresses of the other gateway from ``sync=10.99.0.2,backup=10.98.0.2``, or addresses alone.

    :raises ValueError: one cannot be read.
    """
    peers = []
    for item in text.replace(",", " ").split():
        kind, _, address = item.rpartition("=")
        if kind not in ("", "sync", "backup", "service"):
            raise ValueError(f"{kind!r:.20} is no kind of link.")
        peers.append(Peer(ip_address(address), kind or None))  # type: ignore[arg-type]
    return peers


def build_cluster_rows(firmwares: Iterable[str], peers: Iterable[Peer], connections: bool) -> list[FirewallRule]:
    """Return the rules for the other gateway as rows."""
    return [_build_row(rule) for rule in rules(services(firmwares, connections=connections), peers)]


def _build_row(rule: Rule) -> FirewallRule:
    service = rule.service
    return FirewallRule(
        action="allow",
        protocol=service.protocol,
        port=service.port,
        source=str(ip_network(rule.source)),
        note=f"Cluster: {_NOTES.get(service.use, str(service.use))}",
    )


def find_missing_rules(wanted: Iterable[FirewallRule], present: Iterable[FirewallRule]) -> list[FirewallRule]:
    """Return the wanted rules that are not among the present rules."""
    existing = {(rule.action, rule.protocol, rule.port, rule.source) for rule in present}
    return [rule for rule in wanted if (rule.action, rule.protocol, rule.port, rule.source) not in existing]


def export_allow_rules(rows: Iterable[FirewallRule]) -> list[dict[str, Any]]:
    """Return the allow rules in the format that the cluster extension expects."""
    return [
        {
            "protocol": row.protocol,
            "port": row.port,
            "source": row.source,
            "note": row.note,
            "for_others": row.port in _GUESTS_PORTS,
        }
        for row in rows
        if row.action == "allow" and row.port is not None
    ]


def is_too_open(row: FirewallRule) -> bool:
    """Tell whether a rule lets more than one machine use a port of the cluster."""
    allowed: list[Allowed] = stated(export_allow_rules([row]))
    known: tuple[Service, ...] = services(VERSIONS.values(), connections=True)
    return any(check(allowed, known, []))


# The rules file


def save(state: Path, rows: Iterable[FirewallRule]) -> None:
    """Write the rules for the daemon."""
    saved = [{"action": row.action, "protocol": row.protocol, "port": row.port, "source": row.source} for row in rows]
    write_atomically(state / FILE, {"rules": saved})


def render_nft_rules(data: Any) -> str:
    """Return the file's rules for ``nft -f``; the daemon has more rights than whoever writes the file.

    :raises ValueError: it is not what :func:`save` writes.
    """
    try:
        rules = list(data["rules"])
        if len(rules) > MAX_RULES:
            raise ValueError("too many rules")
        lines = [_render_rule(rule) for rule in rules]
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"{FILE} is damaged: {error!r:.80}") from None
    body = "\n".join(lines)
    return f"""table inet {TABLE} {{ }}
delete table inet {TABLE}
table inet {TABLE} {{
chain input {{
type filter hook input priority filter; policy drop;
iifname "lo" accept
ct state established,related accept
icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert, nd-router-advert }} accept
{body}
}}
}}
"""


def _render_rule(rule: Mapping[str, Any]) -> str:
    parts = []
    if rule["source"]:
        source = ip_network(str(rule["source"]))
        parts.append(f"{'ip' if source.version == 4 else 'ip6'} saddr {source}")
    if rule["protocol"] == "icmp":
        parts.append("meta l4proto { icmp, icmpv6 }")
    elif rule["protocol"] in ("tcp", "udp") and 1 <= int(rule["port"]) <= 65535:
        parts.append(f"{rule['protocol']} dport {int(rule['port'])}")
    else:
        raise ValueError("a rule of an unknown kind")
    return " ".join((*parts, _VERDICTS[rule["action"]]))


def load_problem(result: Path) -> str | None:
    """Return why the rules are not in force; empty if they are, None if no daemon has taken them."""
    try:
        return str(json.loads(result.read_text())["error"])
    except OSError, ValueError, KeyError, TypeError:
        return None


class RuleLoader:
    """The daemon's part: loads each new version of the file into the kernel.

    :param state: the directory with the file.
    :param result: the file to report in.
    """

    def __init__(self, state: Path, result: Path) -> None:
        self._file = state / FILE
        self._result = result
        self._seen: tuple[int, int] | None = None

    def load_if_changed(self) -> bool:
        """Load the rules if the file has changed since the last call; return whether it has."""
        try:
            handle = os.open(self._file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except OSError:
            return False
        with os.fdopen(handle, "rb") as file:
            about = os.fstat(handle)
            stamp = (about.st_mtime_ns, about.st_ino)
            if stamp == self._seen:
                return False
            self._seen = stamp
            text = file.read(MAX_FILE + 1)
        write_atomically(self._result, {"error": self._load(text)})
        return True

    @staticmethod
    def _load(text: bytes) -> str:
        try:
            commands = render_nft_rules(json.loads(text[:MAX_FILE]))
            done = subprocess.run(["nft", "-f", "-"], input=commands, capture_output=True, text=True, timeout=5)
        except (OSError, ValueError, RecursionError, subprocess.SubprocessError) as error:
            return f"The rules could not be loaded: {error!s:.200}"
        return done.stderr.strip()[:200] if done.returncode else ""


def result_file(config: Mapping[str, Any]) -> Path:
    """Return where the daemon reports."""
    other = config["FIRMWARE_NETWORK_RESULT"]
    return (Path(other).parent if other else Path(config["FIRMWARE_STATE_DIR"])) / RESULT_FILE


def make_default_rules(config: Mapping[str, Any]) -> Iterator[FirewallRule]:
    """Yield the rules that a new gateway begins with for the portal and the other gateway, if it has them."""
    if config.get("FIRMWARE_PORTAL"):
        yield FirewallRule(action="allow", protocol="udp", port=67, source="", note="DHCP for guests")
    peers = parse_peers(str(config["FIRMWARE_OTHER_GATEWAY"]))
    connections = str(config.get("HSMX_CLUSTER_CONNTRACK", "on")) != "off"
    yield from build_cluster_rows([str(config["FIRMWARE_VERSION"])], peers, connections)
