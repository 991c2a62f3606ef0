"""The agent's requests to the replicator about its database's definitions. The peer gets the same replies.

The definitions are spread over buckets, each with a digest. So only those of the buckets that differ are sent. The
details are sent only of the objects that differ.
"""

from typing import Annotated, Final, Literal, NotRequired, TypedDict

from ...core.rpc.request import Arguments, WorkerRequest
from ...core.values import Count, between, matches, max_length, printable
from ..scope.table_schema import LayoutJson

BUCKETS: Final = 128
DIGEST_LENGTH: Final = 12
#: A longer name or definition is cut.
MAX_NAME: Final = 300
MAX_SQL: Final = 30_000
Digest = Annotated[str, matches(f"[0-9a-f]{{{DIGEST_LENGTH}}}")]
_Digests = Annotated[str, matches(f"[0-9a-f]{{{BUCKETS * DIGEST_LENGTH}}}")]
_Name = Annotated[str, printable(MAX_NAME)]
_Sql = Annotated[str, max_length(MAX_SQL)]
#: So many objects can be asked for at once.
MAX_NAMES: Final = 200


class Definition(TypedDict):
    """One object. An entry of the kind ``table`` or ``partition`` says that the objects on it are listed."""

    kind: Literal["table", "partition", "index", "other"]  #: an ``index`` is a plain one
    name: _Name
    table: _Name  #: the shared table or partition to which it belongs, or ""
    sql: _Sql
    digest: Digest
    portable: Digest  #: the digest of what each major version of PostgreSQL prints alike
    printed_name: NotRequired[_Name]  #: the name with this version's quotes, if it has any
    layout: NotRequired[Digest]  #: the digest of a table's layout


class Details(TypedDict, total=False):
    """What it takes to change an object, on this gateway or on the other one. A key that doesn't apply is left out."""

    create: _Sql
    finish: _Sql  #: gives the new object its rights, and a table all that belongs to it
    drop: _Sql
    detach: _Sql  #: removes what depends on the object
    attach: _Sql  #: creates that again
    shape: str  #: if both gateways have the same, ``clear`` and the other one's ``fill`` change the object in place
    clear: _Sql  #: without a semicolon at its end, it begins a statement that ``fill`` completes
    fill: _Sql
    label: str  #: its own name in SQL, if it isn't known by that
    limits: Digest  #: stands for what can make it refuse a replicated row
    is_checked: bool  #: whether something that can refuse a replicated row uses what it computes
    level: Count  #: it is higher than that of anything on which the object depends
    enums: list[_Name]  #: those on which it depends
    # Of a table:
    layout: LayoutJson
    columns: dict[str, _Name]  #: by their names in the layout
    labels: list[str]  #: those of its constraints and indexes
    # Of a column:
    table: str
    type: str
    default: _Sql
    is_required: bool
    is_generated: bool
    # Of an enum:
    values: list[str]  #: as SQL, in their order


class TimeZone(TypedDict):
    """The time zone of the app's sessions."""

    name: _Name
    offsets: Digest  #: the same for all names of a zone
    setter: _Sql  #: the start of the statement that changes it here, or "" if the app's URL names it


class Summary(TypedDict):
    major_version: Count
    revision: Annotated[str, max_length(4096)]  #: Alembic's
    is_migrating: bool
    digests: _Digests  #: those of all buckets, in a row
    portable: _Digests
    layouts: NotRequired[_Digests]  #: those of the buckets' table layouts. A gateway that joins has none.
    details: NotRequired[Digest]  #: changes with any detail
    time_zone: NotRequired[TimeZone]


class SummaryReply(TypedDict):
    summary: Summary | None  #: None while the catalog is being read


class Waiting(Arguments):
    #: For how many seconds the sender has been asking. A reading that began in that time has every earlier change.
    waited_s: Annotated[float, between(0, 3600)] = 0.0


class Summarize(Waiting, WorkerRequest[SummaryReply], name="summarize_definitions", timeout_s=30.0):
    """Read the definitions if the catalog has changed, and sum them up."""

    dsn: str = ""  #: needed before a gateway has joined. All its tables then count as shared.


class Buckets(Arguments):
    buckets: Annotated[list[Annotated[int, between(0, BUCKETS - 1)]], max_length(BUCKETS)]


class Page(TypedDict):
    definitions: list[Definition]
    buckets: Annotated[int, between(1, BUCKETS)]  #: how many of the requested ones it has


class ListDefinitions(Buckets, WorkerRequest[Page], name="list_definitions"):
    """List the definitions in the first of these buckets, as they were last read."""


class Names(Arguments):
    names: Annotated[list[_Name], max_length(MAX_NAMES)]


class DetailsPage(TypedDict):
    details: dict[str, Details]  #: by name, of the objects that exist
    names: Annotated[int, between(1, MAX_NAMES)]  #: how many of the requested ones it covers


class GetDetails(Names, WorkerRequest[DetailsPage], name="definition_details"):
    """Return the details of the first of these objects, as they were last read."""
