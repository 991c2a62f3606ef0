"""What the command ``status`` says about notifications."""

from ..core.health.status import Status
from .api import STATUS


def notice(status: Status) -> str:
    """Return a hint if the cluster has no enabled target. This is no alarm, as external monitoring may be in use."""
    is_silent = status["cluster"] and not STATUS.of(status)
    return "Nobody is notified of alarms. Add a target with `flask cluster notify add`." if is_silent else ""
