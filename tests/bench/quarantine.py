"""How long *Apply again* takes: from the start of the bulk action until the last change is marked.

Both servers are durable, and commits wait for the passive gateway. The agents' messages are left out: three for 1,000
rows.
"""

import contextlib
import sys
import time
from collections.abc import Iterator
from functools import partial

from flask_hsmx_cluster.replication.failover import commit_mode
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from sample_app.lab import LabError
from tests.replication.conftest import Pair, drop_subscriptions, renew
from tests.replication.hosted import HostSchemaPair
from tests.replication.quarantines import Quarantine

from .servers import two_servers
from .stages import Figures, Run, Stage

_TABLES = """
CREATE TABLE room (id int PRIMARY KEY, cents bigint);
CREATE TABLE voucher (id int PRIMARY KEY, code text UNIQUE, room int REFERENCES room);
CREATE TABLE charge (room int, cents int);
CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN INSERT INTO charge VALUES (NEW.room, 950); RETURN NULL; END $$;
CREATE TRIGGER book AFTER INSERT ON voucher FOR EACH ROW EXECUTE FUNCTION book()"""
_SCOPE = Scope(tuple(TableScope("public", name, "shared") for name in ("room", "voucher", "charge")))
_LOOP = "DO $$ BEGIN FOR n IN 1..%s LOOP %s; COMMIT; END LOOP; END $$"
#: Written without triggers, which takes a fraction of the time and logs the same rows.
_LOST = {
    "sales": _LOOP % ("{rows} / 2", "INSERT INTO voucher VALUES (n, n, 1); INSERT INTO charge VALUES (1, 950)"),
    "counter": _LOOP % ("{rows}", "UPDATE room SET cents = cents + 1"),
    "one_transaction": "INSERT INTO voucher SELECT n, n, 1 FROM generate_series(1, {rows}) n",
}
_SIZES = {"1k": 1_000, "100k": 100_000}


@contextlib.contextmanager
def _reapplying(kind: str, size: str) -> Iterator[Run]:
    rows = _SIZES[size]
    with two_servers() as servers:

        def run() -> Figures:
            for reset in (drop_subscriptions, renew):
                for server in servers:
                    reset(server)
            with contextlib.closing(HostSchemaPair(Pair(*servers), _TABLES, _SCOPE)) as two:
                two.app(two.a, "INSERT INTO room VALUES (1, 0)")
                two.settle(two.a, two.b)
                fork = two.promote(two.b, two.a)
                with two.a.server.connect() as connection:
                    connection.execute("SET synchronous_commit = off; SET session_replication_role = replica")
                    connection.execute(_LOST[kind].format(rows=rows).encode())
                two.rejoin(two.a, two.b, fork)
                commit_mode.set_standby_name(two.b.connection, SUBSCRIPTION)
                began = time.monotonic()
                began_cpu = time.process_time()
                state = Quarantine(two).do("reapply")
                took_s = time.monotonic() - began
                commit_mode.set_standby_name(two.b.connection, "")
            print(f"{kind}, {rows:,} rows: {time.process_time() - began_cpu:.1f} s of CPU in Python", file=sys.stderr)
            if state["done"] != rows:
                raise LabError(f"not all was applied: {state}")
            return {f"reapply_{kind}_{size}": took_s}

        yield run


STAGES = tuple(
    Stage({f"reapply_{kind}_{size}": "s"}, partial(_reapplying, kind, size), takes_long=size == "100k")
    for kind in _LOST
    for size in _SIZES
)
