"""What NetworkManager does with a port, according to its files."""

import re
from pathlib import Path

from .config_files import TRUE, find_files, read_option, read_text


def is_managed(root: Path, index: int) -> bool:
    return read_option([read_text(root / f"run/NetworkManager/devices/{index}")], "device", "managed") in TRUE


def ignores_carrier(root: Path) -> bool:
    """Return whether NetworkManager is configured to keep addresses without a carrier."""
    patterns = (f"{folder}/NetworkManager/conf.d/*.conf" for folder in ("usr/lib", "run", "etc"))
    texts = [
        read_text(root / "etc/NetworkManager/NetworkManager.conf"),
        *map(read_text, find_files(root, [*patterns])),
    ]
    return any(re.search(r"^\s*ignore-carrier\s*=\s*(?!no|false|0)\S", text, re.MULTILINE) for text in texts)
