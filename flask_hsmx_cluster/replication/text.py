"""Texts about the replication and the shared tables, for the pages and the command line."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from ..core.health.snapshot import StaleDataStatus
from ..core.health.status import Status
from ..core.health.text import SIGNS, Kind, describe_separation
from ..core.i18n.formats import format_duration, format_estimate, format_size
from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import format_time, number
from ..core.i18n.translate import gettext as _
from ..core.rpc.worker_api import FollowerReport
from .api import STATUS, CopyOrRejoinStatus, DataStatus, SubscriptionStatus

#: After a takeover, a read-only database is reported only after this many seconds.
WRITABLE_TIMEOUT_S = 5.0
#: While commits are synchronous, these lag alarms can only concern the bulk tables, which are allowed to lag.
_BULK_LAG_ALARMS = ("data_behind", "peer_apply_blocked", "peer_apply_stopped")
#: The note on the coverage report of a host without PostgreSQL.
NOT_POSTGRESQL = Sentence(
    "The database is not PostgreSQL, so it is not replicated. This report shows what PostgreSQL would share."
)
#: Symbol and label for each sharing mode of a table or field.
SHARING_MODES = {
    "shared": ("⇄", Sentence("shared")),
    "bulk": ("⇢", Sentence("bulk: shared, may lag")),
    "local": ("⌂", Sentence("local: each gateway has its own")),
    "mirrored": ("⇋", Sentence("swapped between the gateways")),
    "computed": ("=", Sentence("computed")),
}
#: Pairs of label and value.
Details = tuple[tuple[str, str], ...]


@dataclass(frozen=True)
class DataSummary:
    """The status of the replication as text.

    :param remedy: advice or an explanation for the operator. It may be empty.
    :param done: the number of rows copied so far, or None if no copy is running.
    :param total: the number of rows to copy, or 0 while that is unknown.
    :param facts: further details, as label and value.
    :param more: further progress figures: tables, bytes, time.
    :param age_s: a duration in ``text`` that counts up on the page.
    :param left_s: a duration that counts down on the page.
    """

    kind: Kind
    text: str
    remedy: str = ""
    done: int | None = None
    total: int = 0
    facts: Details = ()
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


def describe(status: Status) -> DataSummary | None:
    """Describe the replication status, or None without a cluster or a shared database."""
    data = STATUS.of(status)
    if data is None or status["cluster"] is None:
        return None
    peer = status["peer"]["name"] if status["peer"] else _("the other gateway")
    if data["problem"]:
        return DataSummary(
            "bad",
            _("The database cannot be replicated: %(why)s", why=_(data["problem"])),
            _(data["remedy"]),
            facts=_list_details(data, peer),
        )
    if not data["set_up"]:
        return DataSummary("info", _("The database is being set up. This takes a few seconds."))
    if (stale := data.get("stale")) is not None:
        is_heard = status["peer"] is not None and status["peer"]["role"] != "unknown"
        return _describe_possibly_stale_gateway(stale, data, peer, is_heard)
    if status["node"]["role"] == "active":
        return _describe_active_gateway(status, data, peer)
    if status["node"]["role"] == "passive":
        return _describe_passive_gateway(status, data, peer)
    return DataSummary(
        "warn",
        _("The data is not replicated until the cluster settings are applied on this gateway."),
        facts=_list_details(data, peer),
    )


def _describe_possibly_stale_gateway(
    stale: StaleDataStatus, data: DataStatus, peer: str, is_heard: bool
) -> DataSummary:
    """Describe a gateway that is active although the peer's data may be newer."""
    details = _list_details(data, peer)
    if synchronized_at := stale["in_step_at"]:
        age = _(
            "Its data is from %(at)s, and the data on %(peer)s may be newer.",
            at=format_time(synchronized_at),
            peer=peer,
        )
    else:
        age = _("The age of its data is unknown, and the data on %(peer)s may be newer.", peer=peer)
    outdated = _("This gateway is active with data that may be outdated.")
    if not stale["waits"]:
        remedy = (
            _("%(peer)s is reachable. If both gateways have accepted writes, its own go to quarantine.", peer=peer)
            if is_heard
            else _(
                "Bring %(peer)s back. If both gateways have accepted writes, its own then go to quarantine.", peer=peer
            )
        )
        return DataSummary("bad", outdated, f"{age} {remedy}", facts=details)
    remedy = _("Bring %(peer)s and its database back. If it is broken, choose Take over anyway.", peer=peer)
    if stale["left_s"] is None and is_heard:
        wait = _("Writes wait for the data of %(peer)s.", peer=peer)
        remedy = _("To go on without that data, choose Take over anyway.")
    elif stale["left_s"] is None:
        wait = _("Writes wait until %(peer)s is back.", peer=peer)
    else:
        wait = _("Writes wait for at most %(time)s.", time=format_duration(stale["left_s"]))
    return DataSummary("bad", wait, f"{outdated} {age} {remedy}", facts=details, left_s=stale["left_s"])


def _describe_active_gateway(status: Status, data: DataStatus, peer: str) -> DataSummary:
    details = _list_details(data, peer)
    if data.get("writable") is False and status["node"]["since_s"] > WRITABLE_TIMEOUT_S:
        return DataSummary(
            "bad",
            _("This gateway's database refuses writes."),
            _("The gateway retries automatically. Check PostgreSQL on this gateway."),
            facts=details,
        )
    if data["synchronous"] and any(alarm["key"] in _BULK_LAG_ALARMS for alarm in status["alarms"]):
        return DataSummary(
            "bad",
            _("%(peer)s has not stored the latest changes to the bulk tables.", peer=peer),
            _warn_of_data_loss(peer),
            facts=details,
        )
    if data["synchronous"]:
        return DataSummary("ok", _("Every write is confirmed by both gateways."), facts=details)
    if status["peer"] is None:
        return DataSummary(
            "warn",
            _("Writes are confirmed by this gateway only: no other gateway has joined."),
            _("The data is copied when a second gateway joins."),
            facts=details,
        )
    if data["follower"] is not None and not data["follower"]["filled"] and not describe_separation(status):
        return DataSummary(
            "info",
            _("The initial copy to %(peer)s is in progress.", peer=peer),
            _("%(peer)s cannot take over until the copy is complete.", peer=peer),
            facts=details,
        )
    if not data["wants_synchronous"]:
        return _describe_asynchronous_commits(data, peer, details)
    since = data["degraded_since_s"]
    throttling = _describe_throttling(data["follower"], peer)
    if since is None:
        text = _("Writes are currently confirmed by this gateway only.")
        return DataSummary("warn", f"{text}{throttling}", facts=details)
    text = _("For %(time)s, writes have been confirmed by this gateway only.", time=format_duration(since))
    return DataSummary("bad", f"{text}{throttling}", _warn_of_data_loss(peer), facts=details, age_s=since)


def _warn_of_data_loss(peer: str) -> str:
    return _(
        "If this gateway fails now, the latest writes are missing on %(peer)s. This ends automatically when "
        "%(peer)s has caught up. If it does not, check %(peer)s.",
        peer=peer,
    )


def _describe_throttling(follower: FollowerReport | None, peer: str) -> str:
    """Return a sentence with a leading space if writes are throttled, else ""."""
    if follower is None or not follower.get("brake_ms"):
        return ""
    return " " + _(
        "Writes are throttled by %(ms)s ms each so that %(peer)s can catch up (%(size)s left).",
        ms=follower["brake_ms"],
        peer=peer,
        size=format_size(follower["lag_bytes"]),
    )


def _describe_asynchronous_commits(data: DataStatus, peer: str, details: Details) -> DataSummary:
    if data["follower"] and data["follower"]["streaming"]:
        return DataSummary(
            "info",
            _("Writes are confirmed by this gateway only: replication is configured as asynchronous."),
            _(
                "If this gateway fails, the latest writes are missing on %(peer)s. They are moved to "
                "quarantine when this gateway is back.",
                peer=peer,
            ),
            facts=details,
        )
    return DataSummary(
        "bad", _("%(peer)s receives no changes from this gateway.", peer=peer), _warn_of_data_loss(peer), facts=details
    )


def _describe_passive_gateway(status: Status, data: DataStatus, peer: str) -> DataSummary:
    details = _list_details(data, peer)
    streams = data.get("streams", ())
    following = data.get("following") or CopyOrRejoinStatus()
    alarms = {alarm["key"]: alarm for alarm in status["alarms"]}
    no_changes = _("This gateway currently receives no changes from %(peer)s.", peer=peer)
    if describe_separation(status):  # PostgreSQL needs some seconds to notice
        return DataSummary("warn", no_changes, facts=details)
    if following.get("under_way"):
        return _describe_copy_or_resync(following, peer, details)
    if alarm := alarms.get("not_following") or alarms.get("apply_stopped"):
        return DataSummary("bad", no_changes, f"{_(alarm['text'])} {_(alarm['remedy'])}", facts=details)
    if following.get("error"):
        return DataSummary(
            "bad",
            _("This gateway does not replicate from %(peer)s: %(why)s", peer=peer, why=_(following["error"])),
            _(following.get("remedy", ""))
            or _(
                "The gateway retries automatically. If the problem persists, check PostgreSQL on both gateways, then "
                "the sync link."
            ),
            facts=details,
        )
    if streams and all(map(_is_receiving, streams)):
        return DataSummary("ok", _("This gateway replicates from %(peer)s.", peer=peer), facts=details)
    if any(stream["enabled"] for stream in streams):
        return DataSummary(
            "warn",
            no_changes,
            _("The gateway reconnects automatically. If the problem persists, check its PostgreSQL log."),
            facts=details,
        )
    return DataSummary(
        "warn",
        _("This gateway does not replicate from %(peer)s yet.", peer=peer),
        _("Replication starts automatically when %(peer)s is active and reachable.", peer=peer),
        facts=details,
    )


def _is_receiving(stream: SubscriptionStatus) -> bool:
    """A worker has a process id while it still tries to connect. It has a position only once the peer has answered."""
    is_connected = bool(stream["worker_pid"]) and stream["reported_lsn"] != "0/0"
    return stream["enabled"] and is_connected and not stream.get("blocked_by")


def _describe_copy_or_resync(following: CopyOrRejoinStatus, peer: str, details: Details) -> DataSummary:
    step = following["step"]
    if not step:
        return DataSummary("info", _("Replication from %(peer)s is starting.", peer=peer), facts=details)
    if not following["copying"]:
        return DataSummary(
            "info", _("The resync with %(peer)s is in progress. %(step)s.", peer=peer, step=_(step)), facts=details
        )
    return DataSummary(
        "info",
        _("The initial copy is in progress. %(step)s.", step=_(step)),
        _("This gateway has only part of the data until the copy is complete."),
        max(0, following["done"]),
        max(0, following["total"]),
        details,
        tuple(_describe_copy_progress(following)),
    )


def _describe_copy_progress(following: CopyOrRejoinStatus) -> Iterator[str]:
    """Yield the progress of a copy in tables, bytes and time."""
    if tables := following.get("tables"):
        yield _("%(done)s of %(total)s tables", done=following["tables_done"], total=tables)
    if size := following.get("total_bytes"):
        yield _("%(done)s of %(total)s", done=format_size(following["done_bytes"]), total=format_size(size))
    if (left_s := following.get("left_s")) is not None:
        yield _("about %(time)s left", time=format_estimate(left_s))


def _list_details(data: DataStatus, peer: str) -> Details:
    details = []
    if data["follower"] is not None:
        details.append((_("Changes kept for %(peer)s", peer=peer), format_size(data["follower"]["kept_bytes"])))
    if "size_bytes" in data:
        details.append(
            (
                _("Database"),
                _("%(size)s, PostgreSQL %(version)s", size=format_size(data["size_bytes"]), version=data["version"]),
            )
        )
    return tuple(details)


def describe_sharing(kind: str) -> str:
    """Return the label of a table's or field's sharing mode."""
    return _(SHARING_MODES[kind][1])


def describe_table_counts(counts: Mapping[str, int]) -> str:
    """Return how many tables are shared: ``9 shared, 1 bulk, 7 local; 2 of them not declared``."""
    if counts["not_declared"]:
        return _("%(shared)s shared, %(bulk)s bulk, %(local)s local; %(not_declared)s of them not declared", **counts)
    return _("%(shared)s shared, %(bulk)s bulk, %(local)s local", **counts)


@dataclass(frozen=True)
class Progress:
    """The progress of a comparison or bulk job.

    :param done: how many of the ``total`` rows have been processed.
    """

    text: str
    done: int
    total: int
