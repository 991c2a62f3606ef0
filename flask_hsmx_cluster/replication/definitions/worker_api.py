"""The agent's requests to the replicator about its database's definitions. The peer gets the same replies.

The definitions are spread over buckets, each with a digest. So only those of the buckets that differ are sent.
"""

from typing import Annotated, Final, Literal, TypedDict

from ...core.rpc.request import Arguments, WorkerRequest
from ...core.values import Count, between, matches, max_length, printable

BUCKETS: Final = 128
DIGEST_LENGTH: Final = 12
#: A longer name or definition is cut.
MAX_NAME: Final = 300
MAX_SQL: Final = 30_000
Digest = Annotated[str, matches(f"[0-9a-f]{{{DIGEST_LENGTH}}}")]
_Digests = Annotated[str, matches(f"[0-9a-f]{{{BUCKETS * DIGEST_LENGTH}}}")]
_Name = Annotated[str, printable(MAX_NAME)]


class Definition(TypedDict):
    """One object. An entry of the kind ``table`` or ``partition`` says that the objects on it are listed."""

    kind: Literal["table", "partition", "index", "other"]  #: an ``index`` is a plain one
    name: _Name
    table: _Name  #: the shared table or partition to which it belongs, or ""
    sql: Annotated[str, max_length(MAX_SQL)]
    digest: Digest
    portable: Digest  #: the digest of what each major version of PostgreSQL prints alike


class Summary(TypedDict):
    major_version: Count
    revision: Annotated[str, max_length(4096)]  #: Alembic's
    is_migrating: bool
    digests: _Digests  #: those of all buckets, in a row
    portable: _Digests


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
