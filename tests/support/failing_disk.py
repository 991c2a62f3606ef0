"""A disk that cannot say whether a file exists."""

import errno
import os
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any
from unittest import mock


def fail_to_stat(path: Path) -> AbstractContextManager[object]:
    real = os.stat

    def stat(asked: Any, **options: Any) -> os.stat_result:
        if str(asked) == str(path):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return real(asked, **options)

    return mock.patch.object(os, "stat", stat)
