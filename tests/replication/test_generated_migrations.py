"""Seeded histories, in every order of steps and with a power-off at each step, against a single database.

An operator migrates both gateways, each by hand or by the command, and fails over once. A guest writes after every
step. Afterwards the operator does what the refusals say. Both gateways must then have the rows of one database that ran
the same history. A write may be missing only after a power-off of the active gateway, and is then in quarantine.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import permutations, product
from pathlib import Path
from random import Random

import psycopg
import pytest
from sqlalchemy.exc import DBAPIError

from flask_hsmx_cluster.errors import ClusterError

from ..migrations import Migrations
from .conftest import OWNER, Pair
from .histories import MigrationHistory
from .migrating_pair import PHASES, Gateway, Interrupted, MigratingPair

ORDERS = [*permutations(("migrate a", "migrate b", "fail over"))]
#: When a fault occurs: after one of the three steps, or in a phase of the first command.
MOMENTS = ("1", "2", "3", *PHASES)
PLANS = [*product(ORDERS, [*product(MOMENTS, ("active", "passive")), ("", ""), ("", "")])]
#: The error messages for a refused manual migration or write.
REFUSALS = (psycopg.errors.FeatureNotSupported, psycopg.errors.ReadOnlySqlTransaction)
IN_EVERY_RUN = (14,)


class MigrationScenario:
    """A gateway pair with a simulated operator who migrates, and guests who write."""

    def __init__(self, pair: MigratingPair, history: MigrationHistory, migrations: Migrations, seed: int) -> None:
        self.pair = pair
        self.history = history
        self.migrations = migrations
        self.order, (self.moment, self.victim) = PLANS[seed % len(PLANS)]
        self.log: list[str] = []
        self.writes: dict[int, int] = {}  # the revision at which each guest wrote
        self.active_failed = False

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        try:
            yield
        except DBAPIError as error:
            if not isinstance(error.orig, REFUSALS):
                raise
            name += f": refused ({error.orig.diag.message_primary})"
        except ClusterError as error:
            name += f": refused ({error.message})"
        except Interrupted:
            self.pair.expire_deadlines()
            name += ": interrupted"
        self.log.append(name)

    def operate(self) -> None:
        random = self.history.random
        self.write()
        for number, step in enumerate(self.order, 1):
            gateway = self.pair.a if step == "migrate a" else self.pair.b
            needs_command = self.moment in PHASES and gateway is self.pair.passive
            if step == "fail over":
                with self.step(step):
                    self.pair.fail_over()
            elif needs_command or random.random() < 0.25:
                with self.step(f"{step} by the command"):
                    gateway.migrate(self.migrations, at=lambda phase, gateway=gateway: self.cut_power(phase, gateway))
            else:
                self.migrate_by_hand(gateway, stepwise=random.random() < 0.5)
            self.write()
            self.cut_power(str(number))
            if step != "fail over" and random.random() < 0.5:
                self.log.append(f"new firmware on {gateway.name}")
                gateway.install(self.history.scope(new=True))
            self.pair.settle()
            self.write()

    def migrate_by_hand(self, gateway: Gateway, stepwise: bool) -> None:
        with self.step(f"migrate {gateway.name} by hand"):
            head = len(self.history.steps)
            for revision in range(gateway.revision() + 1, head + 1) if stepwise else (head,):
                gateway.migrate_by_hand(self.migrations, str(revision))

    def cut_power(self, moment: str, migrating: Gateway | None = None) -> None:
        if moment != self.moment:
            return
        victim = getattr(self.pair, self.victim)
        self.moment = ""
        self.active_failed = victim is self.pair.active
        self.log.append(f"power-off of {victim.name} ({self.victim}) at {moment}")
        self.pair.power_cycle(victim)
        if victim is migrating:
            raise Interrupted

    def write(self) -> None:
        """Write as the firmware that fits the active gateway's tables, and wait as a synchronous commit does."""
        active = self.pair.active
        revision = active.revision()
        if active.sql("SELECT hsmx_cluster.has_received(hsmx_cluster.revision())", user="postgres") == [(True,)]:
            return  # its rows are of a later revision than its tables, which one database cannot imitate
        number = len(self.writes) + 1
        active.sql(self.history.write(revision, number))
        self.writes[number] = revision
        self.pair.caught_up()

    def finish(self) -> str:
        """Follow the reported remedies until both gateways are migrated; return the refusal, if any."""
        pair = self.pair
        for gateway in (pair.a, pair.b):
            gateway.install(self.history.scope(new=True))
        for _ in range(5):
            obstacle = pair.settle()
            skipped = [finding["text"] for finding in pair.active.check()["findings"] if "skipped" in finding["key"]]
            if not obstacle and not skipped and pair.a.revision() == pair.b.revision() == len(self.history.steps):
                return ""
            if pair.passive.revision() > pair.active.revision() and not obstacle:
                with self.step("then fail over"):
                    pair.fail_over()
            if pair.passive.revision() > pair.active.revision():
                with self.step(f"then migrate {pair.active.name} in place"):
                    pair.active.migrate(self.migrations, in_place=True)
            else:
                with self.step(f"then migrate {pair.passive.name} by the command"):
                    pair.passive.migrate(self.migrations)
        assert skipped, f"The pair is stuck: {obstacle} {self.log}"
        return skipped[0]

    def quarantined(self) -> set[tuple[str, int]]:
        query = "SELECT table_name, (new_row ->> 'id')::int FROM hsmx_cluster.quarantine WHERE schema_name = 'public'"
        return {row for gateway in (self.pair.a, self.pair.b) for row in gateway.sql(query)}

    def rows(self, connect: Callable[[], psycopg.Connection]) -> dict[str, list[tuple[object, ...]]]:
        with connect() as connection:
            return {
                table: connection.execute(f"SELECT to_jsonb(t) FROM {table} t ORDER BY id").fetchall()
                for table in (*self.history.tables, "log")
            }

    def rows_of_one_database(self, missing: set[tuple[str, int]]) -> dict[str, list[tuple[object, ...]]]:
        with self.pair.a.server.connect() as connection:
            connection.execute(f"CREATE DATABASE single OWNER {OWNER}")

        def connect() -> psycopg.Connection:
            return self.pair.a.connect(dbname="single")

        for revision in range(1, len(self.history.steps) + 1):
            self.migrations.upgrade(connect, str(revision))
            with connect() as connection:
                for number in (number for number, at in self.writes.items() if at == revision):
                    connection.execute(self.history.write(revision, number))
                for table, number in missing:
                    connection.execute(f"DELETE FROM {table} WHERE id = {number}")
        return self.rows(connect)


@pytest.mark.parametrize(
    "seed",
    [pytest.param(seed, marks=() if seed in IN_EVERY_RUN else pytest.mark.thorough) for seed in range(len(PLANS))],
)
def test_random_migrations_give_the_same_rows_as_a_single_database(
    pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    history = MigrationHistory.draw(Random(seed))
    migrations = Migrations(tmp_path, *history.steps)
    gateways = MigratingPair(pair, migrations, history.scope(new=False), monkeypatch)
    site = MigrationScenario(gateways, history, migrations, seed)
    try:
        site.operate()
        refusal = site.finish()
        if refusal:  # the operator must downgrade; the gateway that skipped the step still has what it needs
            site.log.append(f"ends refused: {refusal}")
            assert site.active_failed
            return
        rows = site.rows(gateways.a.connect)
        assert rows == site.rows(gateways.b.connect)
        present = {(table, row["id"]) for table in ("guest", "log") for (row,) in rows[table]}
        missing = set(product(("guest", "log"), site.writes)) - present
        site.log.append(f"ends equal, with {len(missing)} rows in quarantine")
        assert missing <= site.quarantined()
        assert site.active_failed or not site.quarantined()
        expected = site.rows_of_one_database(missing)
        for table in history.tables[1:] if site.active_failed else ():
            # A new table may not have been copied yet. The survivor then lacks its rows, or has filled it later.
            absent = {(table, row["id"]) for (row,) in expected.pop(table) if (row,) not in rows[table]}
            site.log.append(f"{len(absent)} rows of {table} are only in quarantine")
            assert absent <= site.quarantined()
            del rows[table]
        assert rows == expected
    finally:
        print(f"seed {seed}: {', '.join(history.kinds)}", *site.log, sep="\n  ")
        gateways.close()
