"""Chooses the message format of a webhook from its URL."""

from __future__ import annotations

import re
from urllib.parse import SplitResult

from ..core.settings.notify import FORMATS as FORMATS
from ..core.settings.notify import HIDDEN_PATH as HIDDEN_PATH
from ..core.settings.notify import KEY as KEY
from ..core.settings.notify import KINDS as KINDS
from ..core.settings.notify import MAX_RECIPIENTS as MAX_RECIPIENTS
from ..core.settings.notify import MAX_TARGETS as MAX_TARGETS
from ..core.settings.notify import MAX_TEXT_LENGTH as MAX_TEXT_LENGTH
from ..core.settings.notify import MAX_URL_LENGTH as MAX_URL_LENGTH
from ..core.settings.notify import REMIND_H as REMIND_H
from ..core.settings.notify import REPEAT_MIN as REPEAT_MIN
from ..core.settings.notify import SECURITY as SECURITY
from ..core.settings.notify import SEVERITIES as SEVERITIES
from ..core.settings.notify import URL_PROTOCOL as URL_PROTOCOL
from ..core.settings.notify import Target
from ..core.settings.notify import mail_server as mail_server
from ..core.settings.notify import masked_address as masked_address
from ..core.settings.notify import syslog_server as syslog_server
from ..core.settings.notify import webhook as webhook
from ..settings.credentials import without_tokens as without_tokens

__all__ = ["Target", "webhook_format"]

#: Host and path of each service's webhooks, by format.
_SERVICES = {
    "slack": r"hooks\.slack(-gov)?\.com/services/.*",
    "teams": r"[^/]+\.(logic\.azure|api\.powerplatform)\.(com|us)/(.*/)?workflows/.*",
    "discord": r"(\w+\.)?discord(app)?\.com/api/(v\d+/)?webhooks/[^/]+/[^/]+/?",
    "google-chat": r"chat\.googleapis\.com/.*",
    "ntfy": r"ntfy\.sh/.+",
}


def webhook_format(url: SplitResult) -> str:
    """Return the format that a URL names, or else that of its service, or else ``json``."""
    services = (name for name, pattern in _SERVICES.items() if re.fullmatch(pattern, f"{url.hostname}{url.path}"))
    return url.fragment or next(services, "json")
