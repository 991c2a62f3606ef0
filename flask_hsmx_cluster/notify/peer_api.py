"""The request with which the passive gateway forwards its notices to the active one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NotRequired, Self, TypedDict

from ..core.i18n.sentence import restored, with_keys
from ..core.rpc.request import PeerRequest
from ..core.values import Json
from .message import Line, Notice
from .policy import HistoryEntry


class AlarmText(TypedDict):
    """What a notice needs of an alarm."""

    key: Line
    severity: str
    text: Line
    remedy: Line


class ReportedAlarm(AlarmText):
    """The receiver derives ``ident`` and ``gateway`` itself."""

    ident: NotRequired[str]
    gateway: NotRequired[str]


class NotificationHistory(TypedDict):
    """``told`` has the history of each target, by its name."""

    told: dict[str, list[HistoryEntry]]


class ForwardNotices(PeerRequest[NotificationHistory], name="news", timeout_s=3.0):
    """``waiting`` has the queue of each target, by its name. The texts stay translatable."""

    events: list[Notice]
    alarms: list[ReportedAlarm]
    waiting: dict[str, list[Notice]]

    def to_json(self) -> Json:
        return dict(with_keys(super().to_json()))

    @classmethod
    def from_json(cls, data: Mapping[str, object]) -> Self:
        return super().from_json(restored(data, data.get("sentences")))
