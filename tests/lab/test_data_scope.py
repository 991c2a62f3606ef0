"""What both gateways have and what each keeps: every table and every field that the coverage page shows.

And a login: it holds on whichever gateway has the address.
"""

from collections.abc import Iterator

import psycopg
import pytest

from sample_app.lab import Gateway, Lab, Seller
from tests.support.waiting import wait_until

from .fields import fields
from .hotel import hotel, needs_postgres, same, wait_for_ready_pair

pytestmark = needs_postgres

#: What the manual says belongs to one gateway.
ONE_MACHINES = {"language", "licence", "performance", "certificate", "firewall_rule", "backup_settings", "backup"}

_BACKUP = "INSERT INTO backup (name, made_at, size) VALUES ('nightly', now(), 4096)"
_ANNEX = "INSERT INTO room SELECT 'Annex', number, 'x' || extension, occupied FROM room"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hotel() as lab:
        yield lab


@pytest.fixture
def active(lab: Lab) -> Gateway:
    return wait_for_ready_pair(lab)


@pytest.mark.thorough
def test_each_table_column_is_replicated_or_kept_local_as_documented(lab: Lab, active: Gateway) -> None:
    passive = lab.other(active)
    mirrored = {"own": "other", "other": "own"}
    observed = set()
    for gateway, rows in ((active, (_BACKUP, _ANNEX)), (passive, (_BACKUP,))):
        with gateway.postgres_in_place().connect(user="hsmx") as connection:
            for statement in rows:
                connection.execute(statement.encode())
    for field in fields(active):
        observed.add((field.kind, field.table))
        if field.kind == "local":
            for here, peer in ((active, passive), (passive, active)):
                before = field.read(peer)
                field.change(here)
                assert field.read(peer) == before, f"{field} of {here} came to {peer}"
            continue
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            field.change(passive)
        value = field.change(active)
        name = mirrored[field.name] if field.kind == "mirrored" else field.name
        wait_until(
            lambda field=field, name=name, value=value: field.read(passive, name) == value,  # type: ignore[misc]
            lambda field=field: f"{field} does not come",  # type: ignore[misc]
        )
    assert {table for kind, table in observed if kind == "local"} == ONE_MACHINES | {"interface", "access_point"}
    assert {kind for kind, _ in observed} == {"shared", "bulk", "local", "mirrored"}
    same(active, passive)


@pytest.mark.thorough
def test_rows_are_copied_or_dropped_when_the_replication_scope_changes(lab: Lab, active: Gateway) -> None:
    passive = lab.other(active)
    wan = "INSERT INTO interface (kind, id, port, address, note) VALUES ('{}', 900, 'wan7', '203.0.113.9/29', 'test')"
    for gateway in (active, passive):
        with gateway.postgres_in_place().connect(user="hsmx") as connection:
            connection.execute(wan.format("wan").encode())
    with active.postgres_in_place().connect(user="hsmx") as connection:
        connection.execute(wan.format("alias").encode())
        connection.execute("DELETE FROM interface WHERE kind = 'wan' AND id = 900")
    rows = "SELECT kind FROM interface WHERE id = 900 ORDER BY kind"
    with passive.postgres_in_place().connect() as connection:
        wait_until(lambda: connection.execute(rows).fetchall() == [("alias",), ("wan",)])
    same(active, passive)


def test_a_login_survives_a_fail_over(shared_hotel: Lab) -> None:
    """One login at the virtual IP, and sales with its cookie before and after: the other gateway knows it, too."""
    lab = shared_hotel
    active = wait_for_ready_pair(lab)
    survivor = lab.other(active)
    with Seller(lab.client, lab.virtual_ip, "login-") as seller:
        wait_until(lambda: len(seller.sales()) > 5)
        active.cli("failover")
        wait_until(lambda: survivor.role() == "active")
        before = len(seller.sales())
        wait_until(lambda: len(seller.sales()) > before + 20)
        names = {sale.name for sale in seller.sales()}
    with survivor.postgres_in_place().connect() as connection:
        assert names <= {note for (note,) in connection.execute("SELECT note FROM voucher").fetchall()}
