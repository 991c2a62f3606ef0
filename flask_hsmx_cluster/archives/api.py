"""The requests about archived files. Those about archived tables are in :mod:`..quarantine.api`."""

from typing import Annotated, NotRequired, TypedDict

from ..core.rpc.request import ControlRequest
from ..core.values import keeps_unknown_keys, max_length
from ..quarantine.api import TargetGatewayArguments

ArchiveName = Annotated[str, max_length(100)]


@keeps_unknown_keys
class FileArchive(TypedDict):
    """The files of one shared directory that were archived together."""

    name: str  #: The shared directory's name, a slash, and the archive's own.
    path: str
    kept_at: str  #: When its latest file was archived; empty if that is unknown.
    files: int
    bytes: int
    unfetched: bool  #: It may have the only copy of an upload.
    examples: NotRequired[list[str]]  #: The paths of its first files.


@keeps_unknown_keys
class FileArchiveList(TypedDict):
    archives: list[FileArchive]  #: The newest comes first.
    more: int  #: The number of smaller archives that are not listed.


class ListFileArchives(
    TargetGatewayArguments,
    ControlRequest[FileArchiveList],
    name="file_archives",
    timeout_s=30,
    rest="GET files/archives",
    own_view=True,
    slow=True,
):
    """List a gateway's archived files."""


class DeleteFileArchive(
    TargetGatewayArguments,
    ControlRequest[FileArchive],
    name="file_archive_delete",
    changes=True,
    timeout_s=60,
    rest="POST files/archives/delete",
    slow=True,
):
    """Delete an archive of files permanently."""

    name: ArchiveName
