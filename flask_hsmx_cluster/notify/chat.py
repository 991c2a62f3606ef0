"""The requests that chat and push services accept, each as its service documents it."""

import base64
import html
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from ..core.settings.notify import Target
from ..core.values import Json
from .localised import LocalisedLayout
from .message import Message

_NTFY_PRIORITIES = {"info": "3", "warning": "4", "critical": "5"}
_NTFY_TOKEN_PREFIX = "tk_"


@dataclass(frozen=True)
class Request:
    """The body of a POST, and what it adds to the usual headers and to the URL's query.

    :param max_size: the largest body that the chat service accepts, in bytes; None if the limit is unknown.
    """

    body: bytes
    max_size: int | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    query: str = ""


def _build_slack_request(_target: Target, message: Message) -> Request:
    # Escaped, because <!channel> would notify everybody.
    text = html.escape(LocalisedLayout(message).body(), quote=False)
    return Request(_encode({"text": text}), max_size=4000)


def _build_discord_request(_target: Target, message: Message) -> Request:
    body = _encode({"content": LocalisedLayout(message).body(), "allowed_mentions": {"parse": []}})
    # Without wait=true, Discord confirms a message before it is saved.
    return Request(body, max_size=2000, query="wait=true")


def _build_google_chat_request(_target: Target, message: Message) -> Request:
    text = LocalisedLayout(message).body().replace("<users/", "< users/")  # prevent user mentions
    return Request(_encode({"text": text}), max_size=4000)  # Google Chat refuses unknown fields


def _build_teams_request(_target: Target, message: Message) -> Request:
    blocks = [
        {
            "type": "TextBlock",
            "text": line,
            "wrap": True,
            "weight": "Default" if number else "Bolder",
            "spacing": "None" if number else "Medium",
        }
        for paragraph in LocalisedLayout(message).body().split("\n\n")
        for number, line in enumerate(paragraph.splitlines())
    ]
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": blocks,
    }
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": card}
    # Stay far below the 28 KB limit of Teams, because Teams drops a larger card without reporting an error.
    return Request(_encode({"type": "message", "attachments": [attachment]}), max_size=12_000)


def _build_ntfy_request(target: Target, message: Message) -> Request:
    layout = LocalisedLayout(message)
    title = layout.subject()
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "Title": title if title.isascii() else f"=?UTF-8?B?{base64.b64encode(title.encode()).decode()}?=",
        "Priority": _NTFY_PRIORITIES[message.severity],
    }
    if message.link:
        headers["Click"] = message.link
    # Send the password only if it is an ntfy token. Any other password is a signing key and must stay secret.
    if target.password.startswith(_NTFY_TOKEN_PREFIX):
        headers["Authorization"] = f"Bearer {target.password}"
    # Ntfy turns a body of 4096 bytes or more into an attachment.
    return Request(layout.body().encode(), max_size=4000, headers=headers)


def _encode(content: Json) -> bytes:
    return json.dumps(content, ensure_ascii=False).encode()


#: The function that builds the request of each webhook format.
BUILDERS: dict[str, Callable[[Target, Message], Request]] = {
    "slack": _build_slack_request,
    "teams": _build_teams_request,
    "discord": _build_discord_request,
    "google-chat": _build_google_chat_request,
    "ntfy": _build_ntfy_request,
}
