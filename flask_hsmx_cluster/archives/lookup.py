"""Finds or deletes an archive of either kind by its name. Only the name of an archive of files has a slash."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from ..core.rpc.request import ControlRequest, Reply
from ..replication.quarantine.api import DeleteArchive, ListArchives
from ..replication.storage.archive_info import Archive
from .api import DeleteFileArchive, FileArchive, ListFileArchives


class Send(Protocol):
    """The function with which a page or a command sends a request to the agent."""

    def __call__(self, request: ControlRequest[Reply], /) -> Reply: ...


def find_archive(send: Send, node: str, name: str) -> Archive | FileArchive | None:
    archives: Sequence[Archive | FileArchive] = (
        send(ListFileArchives(node=node))["archives"] if "/" in name else send(ListArchives(node=node))["sets"]
    )
    return next((archive for archive in archives if archive["name"] == name), None)


def delete_archive(send: Send, node: str, name: str) -> Archive | FileArchive:
    if "/" in name:
        return send(DeleteFileArchive(name=name[:100], node=node))
    return send(DeleteArchive(name=name[:63], node=node))
