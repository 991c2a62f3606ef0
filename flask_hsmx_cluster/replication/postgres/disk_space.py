"""The space on the database's disk. It is read without the database, which stops answering when the disk is full."""

import shutil
from collections.abc import Iterator
from typing import Final

from ...core.i18n.sentence import Sentence
from ...errors import Finding

#: Minimum free space, in bytes and as a fraction of the disk.
MIN_FREE_BYTES: Final = 512 * 1024 * 1024
MIN_FREE_FRACTION: Final = 0.05
#: A disk with fewer free bytes is full. File systems refuse writes shortly before their last block.
FULL_BELOW_BYTES: Final = 1024 * 1024


def read_free_bytes(data_directory: str) -> int | None:
    """Return the free disk space, in bytes, or None if the directory is inaccessible."""
    try:
        return shutil.disk_usage(data_directory).free
    except OSError:
        return None


def is_full(data_directory: str) -> bool:
    """Return whether the disk is known to have no room left."""
    free = read_free_bytes(data_directory)
    return free is not None and free < FULL_BELOW_BYTES


def check_free_space(data_directory: str) -> Iterator[Finding]:
    """Yield a finding if the disk is nearly full. An unknown or inaccessible directory yields none."""
    try:
        usage = shutil.disk_usage(data_directory)
    except OSError:
        return
    if usage.free < max(MIN_FREE_BYTES, MIN_FREE_FRACTION * usage.total):
        yield Finding(
            "database_disk",
            Sentence("Only %(mb)s MB are free on the database's disk.", mb=usage.free // 10**6),
            Sentence(
                "Free some disk space: a full disk stops PostgreSQL. The changes kept for an unreachable "
                "gateway are on the same disk."
            ),
        )
