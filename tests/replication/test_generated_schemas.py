"""Generated schemas go through a pair's life: form, write, part, write on both, join again in each way, compare.

``HSMX_SCHEMAS=100:600`` tries these seeds; all but the first two are marked "thorough".
"""

import os
from collections import Counter
from contextlib import closing, suppress

import pytest

from flask_hsmx_cluster.errors import DataConflict, RequestRefused
from flask_hsmx_cluster.replication.prepare.table_checks import check_tables
from flask_hsmx_cluster.replication.streams import publications, slots, subscriptions
from tests.support.repeats import make_seed_params
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateways import Gateway
from .hosted import HostSchemaPair
from .quarantines import Quarantine
from .schemas import EXTENSIONS, SETTINGS, Schema, Table

SEEDS = range(*map(int, os.environ.get("HSMX_SCHEMAS", "0:20").split(":")))


def shared(gateway: Gateway, table: Table) -> Counter:
    columns = table.shared if gateway.name == "a" else table.swapped
    return Counter(
        gateway.execute(
            f"SELECT tag, tableoid::regclass::text, ROW({columns})::text FROM {table.name} "
            f"WHERE {table.scope.rows or 'true'}"
        )
    )


def own_rows(gateway: Gateway, schema: Schema) -> list:
    return [
        gateway.execute(f"SELECT it::text FROM {table.name} AS it WHERE NOT kind ORDER BY 1")
        for table in schema.tables
        if table.scope.rows
    ]


def write(gateway: Gateway, schema: Schema) -> None:
    with gateway.server.connect(user="hsmx") as app:
        for table in schema.tables * 5:
            app.execute(schema.write(table, sorted(tag for tag, *_ in shared(gateway, table))).encode())


def require_same(gateways: HostSchemaPair, schema: Schema) -> None:
    wait_until(
        lambda: all(shared(gateways.a, table) == shared(gateways.b, table) for table in schema.tables),
        why=lambda: f"{schema.sql}\n{gateways.a.server.log()[-1500:]}\n{gateways.b.server.log()[-1500:]}",
    )


def diverge_and_rejoin(gateways: HostSchemaPair, schema: Schema, old: Gateway, new: Gateway, strategy: str) -> None:
    gateways.settle(old, new)
    before = [shared(old, table) for table in schema.tables]
    fork = gateways.promote(new, old)
    if strategy != "resume":
        write(old, schema)
    write(new, schema)
    if strategy == "compare":
        slots.drop_all_slots(old.connection)
    with_local = [table for table in schema.tables if table.scope.local]
    for table in with_local if strategy != "resume" else ():
        old.execute(f"UPDATE {table.name} SET mine = tag")
    changed = {tag for table, was in zip(schema.tables, before, strict=True) for tag, *_ in shared(old, table) - was}
    changed -= {tag for table in schema.tables for tag, *_ in shared(old, table) & shared(new, table)}
    own = own_rows(old, schema)
    mine = [dict(old.execute(f"SELECT tag, mine FROM {table.name}")) for table in with_local]
    assert strategy in gateways.rejoin(old, new, fork)["ways"].values()
    require_same(gateways, schema)
    assert own_rows(old, schema) == own
    for table, was in zip(with_local, mine, strict=True) if strategy != "resume" else ():
        assert all(was.get(tag, now) == now for tag, now in old.execute(f"SELECT tag, mine FROM {table.name}"))
    assert changed <= {int(row.new_row["tag"]) for row in old.quarantine() if row.new_row}


def reapply_quarantines(gateways: HostSchemaPair) -> int:
    """Reapply the quarantined changes of both gateways; return how many had no conflict."""
    made = 0
    for source in (gateways.a, gateways.b):
        for row in (row for row in source.quarantine()[:15] if row.operation != "truncate"):
            with suppress(DataConflict, RequestRefused):
                Quarantine(gateways, source).apply(row.id, overwrite=True)
                made += 1
    return made


@pytest.mark.parametrize("seed", make_seed_params(2, SEEDS))
def test_random_schemas_converge_on_both_gateways(pair: Pair, seed: int) -> None:
    schema = Schema(seed)
    for server in (pair.a, pair.b):
        with server.connect() as connection:
            for setting in schema.random.sample(SETTINGS, 2):
                connection.execute(f"ALTER DATABASE hsmx SET {setting}")
            if server is pair.b:  # so that no oid is the same on both
                connection.execute("CREATE TEMP TABLE shift (id int)")
    with closing(HostSchemaPair(pair, schema.sql, schema.scope, EXTENSIONS)) as gateways:
        a = gateways.a
        b = gateways.b
        assert list(check_tables(a.connection, schema.scope.shared_table_names(), schema.scope)) == []
        assert publications.list_missing_setup_statements(a.connection, gateways.scope) == []
        subscriptions.drop_local_subscriptions(b.connection)
        gateways.app(a, ";".join(schema.insert(table) for table in schema.tables * 9))
        gateways.first_copy(b, a)
        write(a, schema)
        require_same(gateways, schema)
        for old, new, strategy in ((a, b, "replace"), (b, a, "compare"), (a, b, "resume")):
            diverge_and_rejoin(gateways, schema, old, new, strategy)
        assert reapply_quarantines(gateways)
        require_same(gateways, schema)
        assert gateways.verify(b, a, chunk=3).equal
        table = schema.random.choice(schema.tables)
        if rows := sorted(shared(a, table)):
            a.execute(f"DELETE FROM {table.name} WHERE tag = {rows[0][0]}")
            assert not gateways.verify(b, a, chunk=3).equal
