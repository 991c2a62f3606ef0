"""Files in memory, on builds of Python with and without ``os.memfd_create``."""

import os

import pytest

from flask_hsmx_cluster.core.linux import file_io


@pytest.mark.parametrize("has", [True, False])
def test_memory_file_works_with_and_without_memfd_create(monkeypatch: pytest.MonkeyPatch, has: bool) -> None:
    if not has:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    for inherited in (True, False):
        descriptor = file_io.create_memory_file("test", inherited=inherited)
        with os.fdopen(descriptor, "r+b") as file:
            assert os.get_inheritable(descriptor) == inherited
            assert os.readlink(f"/proc/self/fd/{descriptor}").startswith("/memfd:test")
            file.write(b"x" * 100)
    with os.fdopen(file_io.create_memory_file("test", size=10), "r+b", buffering=0) as file:
        assert file.write(b"x" * 10) == 10
        with pytest.raises(PermissionError):
            file.write(b"x")
