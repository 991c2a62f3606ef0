"""The DHCP client as a service of the active gateway."""

from pathlib import Path

from ..services.config import Service


def get_script_path(state_dir: Path) -> Path:
    """Return the script that starts the client and receives its events."""
    return state_dir / "dhcp-client"


def declare_client(state_dir: Path, port: str) -> Service:
    """Return the service that runs the client on a port's virtual MAC."""
    return Service(f"DHCP client on {port}", run=(str(get_script_path(state_dir)), "run"))
