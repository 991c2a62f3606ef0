"""The requests about archived files that one gateway's agent passes on to the other's."""

from ..core.rpc.request import PeerRequest
from .api import ArchiveName, FileArchive, FileArchiveList


class PeerListFileArchives(PeerRequest[FileArchiveList], name="files_archives", timeout_s=20.0):
    """List the archives of files."""


class PeerDeleteFileArchive(PeerRequest[FileArchive], name="files_archive_delete", timeout_s=20.0, repeatable=False):
    name: ArchiveName
