"""The replication status in words, for pages and the command line."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

from ..text import status as words
from ..text.status import SIGNS
from ..translate import format_time, number
from ..translate import gettext as _

#: Grace period after a takeover before a read-only database is reported, s.
WRITABLE_WITHIN_S = 5.0
#: While commits are synchronous, these alarms are about the bulk stream.
_BULK_BEHIND = ("data_behind", "peer_apply_blocked", "peer_apply_stopped")


@dataclass(frozen=True)
class DataWords:
    """The state of the data in words.

    :param remedy: what to do, or what it means; may be empty.
    :param done: of ``total`` rows while the data is copied, else None.
    :param total: 0 while it is not known.
    :param facts: further details, as label and value.
    :param more: further progress figures: tables, bytes, time.
    :param age_s: a duration in ``text`` that counts up on the page; ``left_s``: one that counts down.
    """

    kind: Literal["ok", "warn", "bad", "info"]
    text: str
    remedy: str = ""
    done: int | None = None
    total: int = 0
    facts: tuple[tuple[str, str], ...] = ()
    more: tuple[str, ...] = ()
    age_s: float | None = None
    left_s: float | None = None

    @property
    def sign(self) -> str:
        return SIGNS[self.kind]

    @property
    def progress(self) -> str:
        """Return how far the copy is; empty while that is not known."""
        if self.done is None or not (self.done or self.total):
            return ""
        done = number(self.done)
        rows = _("%(done)s of %(total)s rows", done=done, total=number(self.total))
        return " · ".join((rows if self.total else _("%(done)s rows so far", done=done), *self.more))


def describe(status: dict[str, Any]) -> DataWords | None:
    """Describe the replication status; None without a cluster or a shared database."""
    data = status["data"]
    if data is None or status["cluster"] is None:
        return None
    peer = status["peer"]["name"] if status["peer"] else _("the other gateway")
    if data["problem"]:
        return DataWords(
            "bad",
            _("The database cannot be replicated: %(why)s", why=_(data["problem"])),
            _(data["remedy"]),
            facts=_facts(data, peer),
        )
    if not data["set_up"]:
        return DataWords("info", _("The database is being set up. This takes a few seconds."))
    if data.get("stale") is not None:
        is_heard = status["peer"] is not None and status["peer"]["role"] != "unknown"
        return _stale(data["stale"], data, peer, is_heard)
    if status["node"]["role"] == "active":
        return _active(status, data, peer)
    if status["node"]["role"] == "passive":
        return _passive(data, peer)
    return DataWords(
        "warn",
        _("The data is not replicated until the cluster settings are applied on this gateway."),
        facts=_facts(data, peer),
    )


def _stale(stale: dict[str, Any], data: dict[str, Any], peer: str, is_heard: bool) -> DataWords:
    """Describe a gateway that serves, or waits to, although the peer's data may be newer."""
    facts = _facts(data, peer)
    if known := stale["in_step_at"]:
        age = _("Its data is from %(at)s, and the data on %(peer)s may be newer.", at=format_time(known), peer=peer)
    else:
        age = _("The age of its data is unknown, and the data on %(peer)s may be newer.", peer=peer)
    if not stale["waits"]:
        return DataWords(
            "bad",
            " ".join((_("This gateway is active with data that may be outdated."), age)),
            _(
                "%(peer)s is reachable. Its unreplicated writes go to quarantine as soon as its database is resynced.",
                peer=peer,
            )
            if is_heard
            else _("Bring %(peer)s back. Changes that only %(peer)s has are then moved to quarantine.", peer=peer),
            facts=facts,
        )
    if stale["left_s"] is None:
        wait = _("It does not take over.")
        remedy = _(
            "Bring %(peer)s back. If it is broken, replace it, or shorten the wait in the advanced settings.", peer=peer
        )
    else:
        wait = _("It takes over in %(time)s.", time=words.duration(stale["left_s"]))
        remedy = _("Bring %(peer)s back if you can, so that no data is missing.", peer=peer)
    return DataWords(
        "bad", " ".join((_("This gateway has started alone."), age, wait)), remedy, facts=facts, left_s=stale["left_s"]
    )


def _active(status: dict[str, Any], data: dict[str, Any], peer: str) -> DataWords:
    facts = _facts(data, peer)
    if data.get("writable") is False and status["node"]["since_s"] > WRITABLE_WITHIN_S:
        return DataWords(
            "bad",
            _("This gateway's database refuses writes."),
            _("The gateway retries automatically. Check PostgreSQL on this gateway."),
            facts=facts,
        )
    if data["synchronous"] and any(alarm["key"] in _BULK_BEHIND for alarm in status["alarms"]):
        return DataWords(
            "bad",
            _("%(peer)s has not stored the latest changes to the bulk tables.", peer=peer),
            _at_risk(peer),
            facts=facts,
        )
    if data["synchronous"]:
        return DataWords("ok", _("Every write is confirmed by both gateways."), facts=facts)
    if status["peer"] is None:
        return DataWords(
            "warn",
            _("Writes are confirmed by this gateway only: no other gateway has joined."),
            _("The data is copied when a second gateway joins."),
            facts=facts,
        )
    if data["follower"] is not None and not data["follower"]["filled"]:
        return DataWords(
            "info",
            _("The initial copy to %(peer)s is in progress.", peer=peer),
            _("%(peer)s cannot take over until the copy is complete.", peer=peer),
            facts=facts,
        )
    if not data["wants_synchronous"]:
        return _asynchronous(data, peer, facts)
    since = data["degraded_since_s"]
    slowed = _slowed(data["follower"] or {}, peer)
    if since is None:
        text = _("Writes are currently confirmed by this gateway only.")
        return DataWords("warn", f"{text}{slowed}", facts=facts)
    text = _("For %(time)s, writes have been confirmed by this gateway only.", time=words.duration(since))
    return DataWords("bad", f"{text}{slowed}", _at_risk(peer), facts=facts, age_s=since)


def _at_risk(peer: str) -> str:
    return _(
        "If this gateway fails now, the latest writes are missing on %(peer)s. This ends automatically when "
        "%(peer)s has caught up. If it does not, check %(peer)s.",
        peer=peer,
    )


def _slowed(follower: dict[str, Any], peer: str) -> str:
    """Return a sentence with a leading space if writes are throttled, else ""."""
    if not follower.get("brake_ms"):
        return ""
    return " " + _(
        "Writes are throttled by %(ms)s ms each so that %(peer)s can catch up (%(size)s left).",
        ms=follower["brake_ms"],
        peer=peer,
        size=words.size(follower["lag_bytes"]),
    )


def _asynchronous(data: dict[str, Any], peer: str, facts: tuple[tuple[str, str], ...]) -> DataWords:
    if (data["follower"] or {}).get("streaming"):
        return DataWords(
            "info",
            _("Writes are confirmed by this gateway only: replication is configured as asynchronous."),
            _(
                "If this gateway fails, the latest writes are missing on %(peer)s. They are moved to "
                "quarantine when this gateway is back.",
                peer=peer,
            ),
            facts=facts,
        )
    return DataWords(
        "bad", _("%(peer)s receives no changes from this gateway.", peer=peer), _at_risk(peer), facts=facts
    )


def _passive(data: dict[str, Any], peer: str) -> DataWords:
    facts = _facts(data, peer)
    streams = data.get("streams", ())
    following = data.get("following") or {}
    if following.get("under_way"):
        return _under_way(following, peer, facts)
    if following.get("error"):
        return DataWords(
            "bad",
            _("This gateway does not replicate from %(peer)s: %(why)s", peer=peer, why=_(following["error"])),
            _(following.get("remedy", ""))
            or _(
                "The gateway retries automatically. If the problem persists, check PostgreSQL on both gateways, then "
                "the sync link."
            ),
            facts=facts,
        )
    if streams and all(
        stream["enabled"] and stream["worker_pid"] and not stream.get("blocked_by") for stream in streams
    ):
        return DataWords("ok", _("This gateway replicates from %(peer)s.", peer=peer), facts=facts)
    if any(stream["enabled"] for stream in streams):
        return DataWords(
            "warn",
            _("This gateway currently receives no changes from %(peer)s.", peer=peer),
            _("The gateway reconnects automatically. If the problem persists, check its PostgreSQL log."),
            facts=facts,
        )
    return DataWords(
        "warn",
        _("This gateway does not replicate from %(peer)s yet.", peer=peer),
        _("Replication starts automatically when %(peer)s is active and reachable.", peer=peer),
        facts=facts,
    )


def _under_way(following: dict[str, Any], peer: str, facts: tuple[tuple[str, str], ...]) -> DataWords:
    step = following["step"]
    if not step:
        return DataWords("info", _("Replication from %(peer)s is starting.", peer=peer), facts=facts)
    if not following["copying"]:
        return DataWords(
            "info", _("The resync with %(peer)s is in progress. %(step)s.", peer=peer, step=_(step)), facts=facts
        )
    return DataWords(
        "info",
        _("The initial copy is in progress. %(step)s.", step=_(step)),
        _("This gateway has only part of the data until the copy is complete."),
        max(0, following["done"]),
        max(0, following["total"]),
        facts,
        tuple(_how_far(following)),
    )


def _how_far(following: dict[str, Any]) -> Iterator[str]:
    """Yield the progress of a copy in tables, bytes and time."""
    if tables := following.get("tables"):
        yield _("%(done)s of %(total)s tables", done=following["tables_done"], total=tables)
    if size := following.get("total_bytes"):
        yield _("%(done)s of %(total)s", done=words.size(following["done_bytes"]), total=words.size(size))
    if (left_s := following.get("left_s")) is not None:
        yield _("about %(time)s left", time=words.duration(left_s))


def _facts(data: dict[str, Any], peer: str) -> tuple[tuple[str, str], ...]:
    found = []
    if data["follower"] is not None:
        found.append((_("WAL kept for %(peer)s", peer=peer), words.size(data["follower"]["kept_bytes"])))
    if "size_bytes" in data:
        found.append(
            (
                _("Database"),
                _("%(size)s, PostgreSQL %(version)s", size=words.size(data["size_bytes"]), version=data["version"]),
            )
        )
    return tuple(found)
