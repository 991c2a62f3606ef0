"""The requests that the two agents send each other about their databases, and the types that validate the replies."""

from typing import Annotated, NotRequired, TypedDict

from ..core.i18n.sentence import replace_unprintable
from ..core.rpc.request import PeerRequest
from ..core.values import Integer, PortNumber, matches, max_length, printable, read
from .scope.scope import MAX_TABLES

#: Maximum number of alarms that are sent to or read from the peer.
MAX_SENT_ALARMS = 8
MAX_ALARM_LENGTH = 600


def _read_system_id(data: object) -> str:
    if not str(data).isdigit():
        raise ValueError("expected digits")
    return str(data)


def _read_alarm_text(data: object) -> str:
    clean = replace_unprintable(str(data)[:MAX_ALARM_LENGTH])
    # Return the original object if it is unchanged, so that it stays translatable.
    return data if isinstance(data, str) and data == clean else clean


def _read_severity(data: object) -> str:
    return "critical" if data == "critical" else "warning"


_AlarmText = Annotated[str, _read_alarm_text]
_Name = Annotated[str, printable(140)]
_Lsn = Annotated[str, matches("[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}")]
_SystemId = Annotated[str, _read_system_id]


class PeerAlarm(TypedDict):
    """An alarm that is sent to the other gateway, which cannot detect it.

    The receiver shortens and sanitises the text.
    """

    key: _AlarmText
    severity: Annotated[str, _read_severity]
    text: _AlarmText
    remedy: _AlarmText


def _parse_limited_alarm_list(data: object) -> list[PeerAlarm]:
    return read(list[PeerAlarm], data[:MAX_SENT_ALARMS] if isinstance(data, list) else data)


_Alarms = Annotated[list[PeerAlarm], _parse_limited_alarm_list]


class SendAlarms(PeerRequest[None], name="data_alarms", timeout_s=3.0, direct=True):
    """Tell the other gateway that this gateway's alarms have changed."""

    alarms: _Alarms


class ServerInfo(TypedDict):
    """The details that the other gateway needs to connect to a server."""

    port: PortNumber
    database: Annotated[str, printable(63), matches(".+")]
    version: Integer
    system: _SystemId
    certificate: Annotated[str, max_length(16383)]


class PeerDatabaseInfo(ServerInfo):
    """Connection details of the peer's database. ``scope`` has a digest of each shared table's declaration."""

    scope: Annotated[dict[_Name, _Name], max_length(MAX_TABLES)]
    alarms: _Alarms


class GetDatabaseInfo(PeerRequest[PeerDatabaseInfo], name="data_facts", timeout_s=3.0, direct=True):
    """Ask how to connect to the other gateway's database, and for its scope and alarms."""


_Identifier = Annotated[str, printable(63), matches(".+")]


class LocalTablesReply(TypedDict):
    tables: Annotated[list[tuple[_Identifier, _Identifier]], max_length(MAX_TABLES)]  #: schema and name
    is_delivered: bool  #: the asking gateway has received all rows from the time when these tables were shared


class GetLocalTables(PeerRequest[LocalTablesReply], name="data_local_tables", timeout_s=3.0, direct=True):
    """Ask which tables the other gateway declares local, and has stopped publishing."""


class ReceivedPositions(TypedDict):
    """Up to which LSN a database has applied the other gateway's WAL, in the main stream and in the bulk stream."""

    lsn: _Lsn
    bulk_lsn: _Lsn


class ForkPositions(ReceivedPositions):
    """Where the active gateway's data diverged from the passive one's; see :class:`.ForkPoint`.

    ``system`` identifies the active gateway's database.
    """

    term: int
    own_lsn: _Lsn
    system: _SystemId


class PeerForkPoint(ForkPositions):
    role: str  #: the positions are zero unless this is ``active``, or the asking gateway may fetch
    peer_id: NotRequired[object]


class GetPeerForkPoint(PeerRequest[PeerForkPoint], name="data_fork", direct=True):
    """Ask the active gateway where its data diverged from ours."""

    #: The roles are reversed: the asking gateway is active, and refuses writes until it has the passive one's rows.
    fetches: bool = False


class RowsReply(ReceivedPositions):
    """Up to which LSN the active gateway has the asking one's WAL, and whether it has rows that the latter lacks."""

    has_own_writes: bool
    lacks_copy: NotRequired[bool]  #: neither database has been initialised from the other
    #: It has such rows, but they count only if the asking gateway has no unreplicated writes.
    has_earlier_writes: NotRequired[bool]
    #: It refuses writes until it has the data of the asking gateway, which was active more recently.
    awaits: NotRequired[bool]
    is_whole: NotRequired[bool]  #: no copy, rejoin or migration is unfinished there


class CompareRows(PeerRequest[RowsReply], name="data_compare", direct=True):
    """Tell the active gateway how far this gateway has its WAL, in the main stream and in the bulk stream."""

    lsn: _Lsn
    bulk_lsn: _Lsn
