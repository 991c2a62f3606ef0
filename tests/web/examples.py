"""What the tests type, and what they let the agent reply."""

from .real_agent import RealAgent
from .replies import CODE

CREATE = [
    "create",
    "--virtual-ip",
    "10.0.0.100/24@lan0",
    "--sync",
    "192.168.254.1/30@sync0",
    "--backup",
    "172.31.0.1/30@back0",
    "--reference",
    "10.0.0.254",
]
ENDS = {
    "sync": {"port": "sync0", "address": "192.168.254.1/30"},
    "backup": {"port": "back0", "address": "172.31.0.1/30"},
}
JOIN = {"address": "192.168.254.2", "code": CODE, "sync-port": "sync0", "sync-address": "192.168.254.1/30"}
WARNING = {"key": "joiner_has_more", "text": "It has more rows.", "remedy": "Do not join.", "blocking": False}
GOOD = {
    "base_revision": "1",
    "enabled": "y",
    "action": "save",
    "vip0-address": "10.0.0.100/24",
    "vip0-port": "lan0",
    "vip1-address": "",
    "vip1-port": "",
    "sync-mine-port": "sync0",
    "sync-mine-address": "192.168.254.1/30",
    "sync-other-port": "sync0",
    "sync-other-address": "192.168.254.2/30",
    "backup-mine-port": "back0",
    "backup-mine-address": "172.31.0.1/30",
    "backup-other-port": "back0",
    "backup-other-address": "172.31.0.2/30",
    "heartbeat_ms": "100",
    "ping_pongs": "5",
    "lease_s": "2",
    "boot_hold_s": "3",
    "announce_refresh_s": "100",
    "references": "10.0.0.254",
}
TABLE = "\ufeffHotel\r\nIP;Mask;Port;Note;Owner\r\n10.0.0.7-8;255.255.255.0;LAN0;<web>;IT\r\n"
ROWS = [{"address": f"10.0.0.{at}/24", "port": "lan0", "note": "<web>"} for at in (7, 8)]


def set_join_preview(agent: RealAgent, warned: bool) -> None:
    preview = {
        "own": {"name": "gateway-a", "rows": 12345, "files": 100000, "more_files": True, "database_bytes": None},
        "peer": {"name": "gateway-b", "rows": 7, "files": None, "more_files": False, "database_bytes": None},
        "findings": [WARNING] * warned,
    }
    agent.dictate(join_preview=preview)
