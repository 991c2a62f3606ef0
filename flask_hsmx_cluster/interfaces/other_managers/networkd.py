"""What systemd-networkd does with a port, according to its files."""

from collections.abc import Collection
from ipaddress import ip_address
from pathlib import Path

from .config_files import FALSE, TRUE, find_addresses_in_text, find_files, parse_assignments, read_option, read_text

#: States of a port that networkd does not manage, or not yet.
_NOT_MANAGED = {"", "unmanaged", "pending", "initialized", "linger"}
_DIRECTORIES = ("etc/systemd", "run/systemd", "usr/local/lib/systemd", "usr/lib/systemd", "lib/systemd")


def find_network_file(root: Path, index: int) -> str | None:
    """Return the file with which systemd-networkd manages a port; None if the port is unmanaged."""
    link_state = dict(parse_assignments(read_text(root / f"run/systemd/netif/links/{index}")))
    return None if link_state.get("ADMIN_STATE", "") in _NOT_MANAGED else link_state.get("NETWORK_FILE", "")


def keeps_foreign_addresses(root: Path, file: str) -> bool:
    """Return whether a .network file tells networkd to keep addresses that other programs have added."""
    return read_option(_read_network_file(root, file), "Network", "KeepConfiguration") in TRUE


def keeps_foreign_routes(root: Path) -> bool:
    """Return whether networkd is told to keep routes that other programs have added."""
    return read_option(_read_with_drop_ins(root, "networkd.conf"), "Network", "ManageForeignRoutes") in FALSE


def needs_carrier(root: Path, index: int, ends: Collection[str]) -> bool:
    """Return whether networkd waits for a carrier before it sets a link's address or lets the boot continue."""
    texts = _read_network_file(root, find_network_file(root, index) or "")
    if not any(find_addresses_in_text("\n".join(texts), {ip_address(end): end for end in ends})):
        return False
    early = read_option(texts, "Network", "ConfigureWithoutCarrier") in TRUE
    keeps = read_option(texts, "Network", "IgnoreCarrierLoss") not in FALSE
    return not (early and keeps and read_option(texts, "Link", "RequiredForOnline") in {*FALSE, "no-carrier"})


def _read_network_file(root: Path, file: str) -> list[str]:
    """Return a .network file and its drop-ins; nothing, if the path is that of another kind of file."""
    path = Path(file)
    if path.parent.name != "network" or path.parent.parent.name != "systemd" or path.suffix != ".network":
        return []
    main = "" if ".." in path.parts else read_text(root / file.lstrip("/"))
    return [main, *_read_with_drop_ins(root, f"network/{path.name}")[1:]]


def _read_with_drop_ins(root: Path, name: str) -> list[str]:
    """Return a networkd file and its drop-ins in the order applied. For equal names the first directory wins."""
    main = next((text for folder in _DIRECTORIES if (text := read_text(root / folder / name))), "")
    parts: dict[str, Path] = {}
    for folder in reversed(_DIRECTORIES):
        parts |= {path.name: path for path in find_files(root, (f"{folder}/{name}.d/*.conf",))}
    return [main, *(read_text(parts[key]) for key in sorted(parts))]
