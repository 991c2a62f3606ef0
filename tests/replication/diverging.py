"""Two gateways whose rows have diverged."""

import uuid

from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from tests.support.waiting import wait_until

from .gateways import TwoGateways

G1, G2, G3 = (str(uuid.UUID(int=number)) for number in (1, 2, 3))
LOST = f"""INSERT INTO voucher VALUES (101, 'lost', 5);
UPDATE voucher SET minutes = 999 WHERE id = 1;
DELETE FROM voucher WHERE id = 3;
UPDATE voucher SET id = 104 WHERE id = 4;
BEGIN; UPDATE room SET guest = NULL WHERE number = 1; UPDATE room SET guest = '{G1}' WHERE number = 2; COMMIT;
INSERT INTO guest (id, name, local_note) VALUES ('{G3}', 'Cyn', 'mine');
UPDATE guest SET name = 'Anna' WHERE id = '{G1}';
INSERT INTO stay (guest, voucher) VALUES ('{G3}', 101);
UPDATE setting SET value = 'Lost' WHERE scope = 'shared';
UPDATE setting SET value = 'it' WHERE scope = 'own';
UPDATE link SET own_ip = '10.0.0.9';
UPDATE licence SET text = 'of a, new';
INSERT INTO log VALUES (500, 'lost')"""


def filled(gateways: TwoGateways) -> TwoGateways:
    gateways.a.execute(f"""
        INSERT INTO voucher SELECT n, 'code' || n, n, false, repeat('p', 5000) FROM generate_series(1, 50) n;
        INSERT INTO guest (id, name) VALUES ('{G1}', 'Ann'), ('{G2}', 'Bob');
        INSERT INTO room VALUES ('north', 1, '{G1}'), ('north', 2, '{G2}'), ('south', 1, NULL);
        INSERT INTO stay (guest, voucher, nights) VALUES ('{G1}', 1, '[1,3)'), ('{G2}', 2, NULL);
        INSERT INTO setting VALUES ('shared', 'ssid', 'Hotel'), ('own', 'language', 'de');
        INSERT INTO link VALUES ('sync', '10.0.0.1', '10.0.0.2');
        INSERT INTO log SELECT n, 'line' FROM generate_series(1, 20) n;
        INSERT INTO licence VALUES (1, 'of a')""")
    gateways.settle(gateways.a, gateways.b)
    gateways.b.execute("INSERT INTO setting VALUES ('own', 'language', 'fr'); INSERT INTO licence VALUES (1, 'of b')")
    for gateway in (gateways.a, gateways.b):
        gateway.execute("UPDATE guest SET local_note = %s || ' ' || name", gateway.name)
    gateways.settle(gateways.a, gateways.b)
    return gateways


def diverge(gateways: TwoGateways, lost: str = "", written: str = "") -> ForkPoint:
    """Let the gateways diverge: ``a`` makes unreplicated writes and stops, then ``b`` takes over and writes."""
    for name in ("hsmx_cluster", "hsmx_cluster_bulk"):
        gateways.b.execute(f"ALTER SUBSCRIPTION {name} DISABLE")
    wait_until(lambda: not gateways.a.execute("SELECT 1 FROM pg_replication_slots WHERE active"))
    for statement in filter(None, lost.split(";\n")):
        gateways.a.execute(statement)
    fork = gateways.promote(gateways.b, gateways.a)
    for statement in filter(None, written.split(";\n")):
        gateways.b.execute(statement)
    gateways.a.restart()
    return fork


def assert_in_sync(gateways: TwoGateways) -> None:
    """Assert that both gateways have the same shared rows, and that replication continues."""
    gateways.settle(gateways.b, gateways.a)
    assert gateways.verify(gateways.b, gateways.a).equal, gateways.verify(gateways.b, gateways.a)
    gateways.b.execute(
        f"INSERT INTO guest VALUES ('{uuid.uuid4()}', 'later'); UPDATE voucher SET minutes = minutes + 1;"
        f"INSERT INTO log SELECT max(id) + 1, 'later' FROM log"
    )
    gateways.settle(gateways.b, gateways.a)
    assert gateways.verify(gateways.b, gateways.a).equal
