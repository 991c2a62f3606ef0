"""A backup of a million vouchers on the passive gateway, and its restore on the active one during sales.

*Few*: one voucher in a hundred has changed since the backup. *All*: all of them were deleted. *Memory*: the peak of
the command's largest process, which includes the app. *Server*: the peak of its database session's private memory.
*Write wait*: the longest write at the database's socket. *Sale wait*: the longest time in which the web app answered
no sale within 2 s.
*In step*: from the command's end until the passive gateway has the rows, and commits wait for it again.
"""

import contextlib
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

from flask_hsmx_cluster.replication.postgres.connections import fetch_first_value
from sample_app.lab import Gateway, Lab, LabError
from sample_app.lab.privileges import WEB_UID

from .data_lab import Hotel, hotel, server_of
from .stages import Figures, Run, Stage

ROWS = 1_000_000
WITHIN_S = 600.0
_FILL = f"""INSERT INTO voucher (code, hours, devices, note, state, created_at)
SELECT left(md5(row::text), 14), 1, 1, repeat('n', 30), 'unused', now() FROM generate_series(1, {ROWS}) AS row"""
_DAMAGE = {"few": "UPDATE voucher SET state = 'expired' WHERE mod(id, 100) = 0", "all": "TRUNCATE voucher"}
_BACKED_UP = "SELECT count(*) FROM voucher WHERE note = repeat('n', 30) AND state = 'unused'"
_SERVER_KB = r"""
SELECT max(substring(pg_read_file('/proc/' || pid || '/status', 0, 9999, true), 'RssAnon:\s*(\d+)')::int)
FROM pg_stat_activity WHERE application_name ^@ 'flask cluster database'"""
#: Runs a command, and writes its peak memory to a file. A direct child of this large process would inherit its peak.
_MEASURE = """import resource, subprocess, sys
status = subprocess.call(sys.argv[2:])
open(sys.argv[1], "w").write(str(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss))
sys.exit(status)"""


def _fill(lab: Lab) -> None:
    with server_of(lab.a).connect(user="hsmx") as connection:
        connection.execute(_FILL.encode())
        connection.execute("VACUUM ANALYZE voucher")


def _measure(case: str, gateway: Gateway, folder: Path, *arguments: str) -> Figures:
    """Run ``flask cluster database ...``, and return its time and memory."""
    peak = folder / "peak"
    server_kb = 0
    with (
        mock.patch.dict(gateway.started_by, {WEB_UID: (sys.executable, "-c", _MEASURE, str(peak))}),
        server_of(gateway).connect() as connection,
        ThreadPoolExecutor(1) as pool,
    ):
        began = time.monotonic()
        command = pool.submit(gateway.cli, "database", *arguments, timeout_s=WITHIN_S)
        while not command.done():
            server_kb = max(server_kb, fetch_first_value(connection, _SERVER_KB) or 0)
            time.sleep(0.1)
        took_s = time.monotonic() - began
        command.result()
    return {case: took_s, f"{case}_memory": int(peak.read_text()) / 1024, f"{case}_server": server_kb / 1024}


def _restore(pair: Hotel, kind: str, file: Path) -> Figures:
    case = f"restore_1m_{kind}"
    active = pair.ready(WITHIN_S)
    with server_of(active).connect(user="hsmx") as connection:
        connection.execute(_DAMAGE[kind].encode())
    pair.wait_until_in_order(active, within_s=WITHIN_S)
    with pair.clients() as clients, server_of(pair.lab.other(active)).connect() as passive:
        figures = _measure(case, active, file.parent, "restore", str(file), "--yes")
        ended = time.monotonic()
        while fetch_first_value(passive, _BACKED_UP) != ROWS:
            if time.monotonic() > ended + WITHIN_S:
                raise LabError("the passive gateway does not get the restored rows")
            time.sleep(1)
        pair.wait_until_in_order(active, within_s=WITHIN_S)
        in_step_s = time.monotonic() - ended
        pause_s = clients.measure_longest_pause_of_sales_s(WITHIN_S)
    if active.role() != "active":
        raise LabError("the role has moved")
    write_s = max(write.end - write.begin for write in clients.writers.acknowledged)
    return {**figures, f"{case}_write_wait": write_s, f"{case}_sale_wait": pause_s, f"{case}_in_step": in_step_s}


@contextlib.contextmanager
def _backup_and_restore() -> Iterator[Run]:
    with tempfile.TemporaryDirectory() as folder, hotel(_fill, formed_within_s=WITHIN_S) as pair:
        Path(folder).chmod(0o777)
        file = Path(folder, "hotel.dump")

        def run() -> Figures:
            figures = _measure("backup_1m", pair.lab.other(pair.ready(WITHIN_S)), file.parent, "backup", str(file))
            print(f"the backup has {file.stat().st_size / 1e6:.0f} MB", file=sys.stderr)
            for kind in _DAMAGE:
                figures |= _restore(pair, kind, file)
            return figures

        yield run


_UNITS = {"": "s", "_memory": "MB", "_server": "MB"}
STAGES = (
    Stage(
        {f"backup_1m{figure}": unit for figure, unit in _UNITS.items()}
        | {
            f"restore_1m_{kind}{figure}": unit
            for kind in _DAMAGE
            for figure, unit in (_UNITS | {"_write_wait": "s", "_sale_wait": "s", "_in_step": "s"}).items()
        },
        _backup_and_restore,
        takes_long=True,
    ),
)
