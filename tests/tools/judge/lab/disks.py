"""A gateway's disks, which lose what was not flushed when the power is cut."""

import fcntl
import os
import struct
from pathlib import Path

from sample_app.lab import LabError
from sample_app.lab.namespace import run

#: The kernel's ``EXT4_IOC_SHUTDOWN`` and ``EXT4_GOING_FLAGS_NOLOGFLUSH``.
_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2


class Disk:
    """An ext4 image, mounted over a directory whose content it takes."""

    def __init__(self, directory: Path, image: Path, size: str) -> None:
        self._directory = directory
        self._image = image
        before = directory.stat()
        run(["mkfs.ext4", "-q", "-m", "0", "-d", str(directory), str(image), size])
        self._mount()
        os.chown(directory, before.st_uid, before.st_gid)
        directory.chmod(before.st_mode)

    def flush(self) -> None:
        run(["sync", "--file-system", str(self._directory)])

    def cut(self) -> None:
        """Let nothing more reach the disk.

        :raises LabError: the directory is on another disk, which must not be shut down.
        """
        descriptor = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            device = os.fstat(descriptor).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            if not backing.exists() or backing.read_text().strip() != str(self._image):
                raise LabError(f"{self._directory} is not on {self._image}")
            fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _NO_LOG_FLUSH))
        finally:
            os.close(descriptor)

    def unmount(self) -> None:
        run(["umount", "--lazy", str(self._directory)])

    def recover(self) -> None:
        """Mount a copy, which replays its journal. Other mount namespaces may still hold the dead file system."""
        copy = self._image.with_suffix(".copy")
        run(["cp", "--sparse=always", str(self._image), str(copy)])
        copy.replace(self._image)
        self._mount()

    def _mount(self) -> None:
        # Each program has its own mount namespace. It sees later mounts only below a shared mount.
        run(["mount", "--make-shared", "-o", "loop,errors=remount-ro", str(self._image), str(self._directory)])
