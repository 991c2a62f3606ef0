"""Reading a dump, as far as that needs no database."""

import bz2
import gzip
import lzma
import tarfile
from io import BytesIO
from pathlib import Path
from unittest import mock

import pytest

from flask_hsmx_cluster.backup import script
from flask_hsmx_cluster.backup.formats import open_script
from flask_hsmx_cluster.errors import RequestRefused

DUMP = (
    b"-- PostgreSQL database dump\nCOPY public.note (text) FROM stdin;\n%s\\.\n-- PostgreSQL database dump complete\n"
)
WRAPPED = {
    "xz": lzma.compress(DUMP),
    "bzip2": bz2.compress(DUMP),
    "zstd": bytes.fromhex("28b52ffd0458") + DUMP,  # a block may be stored as it is
    "gzip": gzip.compress(gzip.compress(DUMP)),
    "tar": gzip.compress(tarfile.TarInfo("hotel.sql").tobuf() + DUMP),
    "iconv": DUMP.decode().encode("utf-16"),
}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(script, "MAX_STATEMENT_BYTES", 50)
    monkeypatch.setattr(script, "MAX_ROW_BYTES", 500)


def read_rows(dump: bytes) -> bytes:
    tables = script.Script(BytesIO(dump), bytes.decode).read_tables()
    return b"".join(row for table in tables for row in table.rows)


@pytest.mark.parametrize("program", WRAPPED)
def test_refusal_names_the_program_that_unpacks_a_dump(tmp_path: Path, program: str) -> None:
    (file := tmp_path / "dump").write_bytes(WRAPPED[program])
    with pytest.raises(RequestRefused) as refusal, open_script(mock.Mock(), file):
        pass
    assert f"Unpack it first: {program} " in refusal.value.remedy


@pytest.mark.parametrize("line_end", [b"\n", b"\r\n"])
def test_rows_are_whole_wherever_a_piece_ends(line_end: bytes) -> None:
    rows = b"".join(b"x" * length + rb"\r\n\\." + b"\n" for length in range(300))
    assert read_rows((DUMP % rows).replace(b"\n", line_end)) == rows


def test_overlong_row_comment_or_statement_is_refused() -> None:
    for dump in (DUMP % (b"x" * 700), DUMP % b"" + b"-" * 700, DUMP % b"" + b"SELECT '" + b"\n" * 700):
        with pytest.raises(RequestRefused, match="too long"):
            read_rows(dump)
