"""What the operator does, as the manual says, and what that means for the hotel's rows."""

import contextlib
import itertools
from collections.abc import Callable, Collection, Mapping
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import partial

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway, LabError
from sample_app.lab.forming import join
from sample_app.lab.gateway import CommandFailed

from .audit import Rows, Sight, Violation, accept, list_violations
from .guests import Guests
from .hotel import COLUMNS, GATEWAYS, LOGS, SALES, File, Hotel, Month, Release, Table
from .portal import Portal
from .schema import define_hotfix, define_month, define_table
from .site import TIMEOUT_S, TROUBLE, Site, until

#: A fault lasts until the next sale, or for so many seconds.
FAULT_S = 8.0
#: The verdict may lag for so many seconds after a table's creation.
LAG_S = 5.0
#: After so many seconds, the operator looks whether the spare waits for a hotfix.
STALL_S = 30.0
_REBUILD = """CREATE TABLE rebuilt (LIKE {0} INCLUDING ALL); INSERT INTO rebuilt TABLE {0};
ALTER SEQUENCE {1} OWNED BY rebuilt.id; DROP TABLE {0}; ALTER TABLE rebuilt RENAME TO {0};"""


class Violated(Exception):
    """The pair has broken a rule, which ends the episode."""

    def __init__(self, *violations: Violation) -> None:
        super().__init__("; ".join(f"{each.name}: {each.text}" for each in violations))
        self.name = violations[0].name


@dataclass(frozen=True)
class Copy:
    """What a gateway had when its backup or snapshot was made."""

    gateway: Gateway
    rows: Rows
    shared: frozenset[str]
    months: Mapping[str, Month]


class Operator:
    """Each kind of step is a method, whose arguments are the step's words.

    :param patience_s: how long the pair may take to settle.
    :param tell: takes a line for the episode's log.
    :ivar sight: the pair when it last settled.
    :ivar former: the releases that the running one has replaced.
    :ivar withdrawn: the release that was taken back.
    :ivar snapshot: it is given up when the firmware, the schema, a file or the pair changes.
    """

    def __init__(
        self, site: Site, hotel: Hotel, guests: Guests, patience_s: float, tell: Callable[[str], None]
    ) -> None:
        self.hotel = hotel
        self.sight = Sight({}, {}, is_protected=False)
        self.former: list[Release] = []
        self.withdrawn: Release | None = None
        self.backup: Copy | None = None
        self.snapshot: Copy | None = None
        self._site = site
        self._lab = site.lab
        self._guests = guests
        self._patience_s = patience_s
        self._tell = tell
        self._numbers = itertools.count(2)
        self._may_archive = False

    # The audit

    def settle(self) -> None:
        """Wait until nothing is wrong, let the hotel write, and wait again."""
        self.hotel.note_declarations()
        self._await_order()
        for name in [name for name, table in self.hotel.tables.items() if table.is_in_use or table.is_copied]:
            if self.hotel.has_table(self.sight.active, name):
                self._write(name, 1)
        self._await_order()
        if self._may_archive:
            self.hotel.may_be_archived.update(self.sight.set_aside)
        self._may_archive = False

    def _await_order(self) -> None:
        found: list[Violation] = []

        def is_in_order() -> bool:
            due = {name: table.due.copy() for name, table in self.hotel.tables.items()}
            try:
                self.sight = self._site.look()
            except TROUBLE as error:
                found[:] = [Violation("not whole", str(error))]
                return False
            found[:] = list_violations(self.hotel, due, self.sight)
            if not found:
                accept(self.hotel, due, self.sight)
            return not found

        if not (self._wait_for(lambda: self._site.is_ready() and is_in_order()) or is_in_order()):
            raise Violated(*found)

    def _wait_for(self, condition: Callable[[], bool]) -> bool:
        """A spare with a narrower column begins no rejoin and no copy. If the pair says so, it gets the hotfix."""
        if differing := [kind for kind in self.hotel.list_differences() if kind in COLUMNS]:
            if until(condition, STALL_S):
                return True
            with contextlib.suppress(*TROUBLE):
                sight = self._site.look()
                for kind in differing:
                    counts = self.hotel.hotfixes[kind]
                    is_told = not sight.is_protected and f"{SALES}.{COLUMNS[kind]}" in sight.alarms
                    if is_told and counts[sight.active] > min(counts.values()):
                        self._tell(f"the spare waits for the wider {kind}")
                        self.repeat_hotfix(kind)
        return until(condition, self._patience_s)

    def _insist(self, what: str, deed: Callable[[], object]) -> None:
        """Repeat what a settled pair must allow."""
        errors: list[Exception] = []

        def is_done() -> bool:
            try:
                deed()
            except TROUBLE as error:
                errors.append(error)
                return False
            return True

        if not self._wait_for(is_done):
            raise Violated(Violation("refused", f"{what}: {errors[-1]}"))
        if errors:
            self._tell(f"{what} was refused at first: {errors[0]}")

    def _write(self, name: str, count: int, role: str = "active") -> None:
        self._insist(f"a write to {name}", lambda: self._guests.write(self._site.find(role), name, count))

    def _execute(self, gateway: Gateway, statements: str) -> None:
        """Change a gateway's schema."""
        self.snapshot = None
        self._insist(statements, lambda: self._site.execute(gateway, statements))

    def _command(self, gateway: Gateway, *words: str) -> None:
        self._insist(" ".join(words), lambda: gateway.cli(*words, timeout_s=TIMEOUT_S))

    def _prefer(self, rows: Rows, names: Collection[str]) -> None:
        """Note that these rows count. The tables' other rows may be set aside."""
        self._may_archive = True
        for name in names:
            self.hotel.tables[name].may_be_set_aside = self.hotel.tables[name].due - rows.get(name, set())

    def _list_uncopied(self) -> list[str]:
        return [name for name, table in self.hotel.tables.items() if self.hotel.is_shared(name) and not table.is_copied]

    def excuse_copies(self) -> None:
        """Note that a fault may move the role during a copy, so that the other gateway's data counts."""
        self._prefer({}, self._list_uncopied())

    # Releases

    def release(self, name: str, how: str, way: str) -> None:
        self.former.append(self.hotel.release)
        self._install(replace(self.hotel.release.declare(name, how), number=next(self._numbers)), way)

    def take_back(self, way: str) -> None:
        self.withdrawn = self.hotel.release
        self._install(self.former.pop(), way)

    def install_again(self, way: str) -> None:
        assert self.withdrawn is not None
        self.former.append(self.hotel.release)
        release, self.withdrawn = self.withdrawn, None
        self._install(release, way)

    def _install(self, release: Release, way: str, migration: str = "") -> None:
        """Install by the ``command``, by a ``restart`` that keeps the role, or by ``systemctl``, which moves it."""
        is_new = release is not self.hotel.release  # else only the key has changed
        self.hotel.release, self.snapshot = release, None
        active = self._site.find("active")
        if way == "command":
            self._upgrade(active, migration)
            return
        for gateway in (self._lab.other(active), active):
            self._site.unpack(gateway)
            if is_new:
                self._site.restart_web(gateway)
            self._site.restart_agent(gateway, keeps_role=way == "restart")
            if migration:
                self._insist("the migration", lambda gateway=gateway: self._site.execute(gateway, migration))

    def _upgrade(self, active: Gateway, migration: str) -> None:
        """Begin on the passive gateway. If the command asks, the hotel's data is on the active one."""
        passive = self._lab.other(active)
        served = self.sight.served
        is_done, said = self._site.upgrade(passive, migration)
        if not is_done and "--lead" in said:
            self._tell(said)
            self._prefer(served, self._list_uncopied())
            self._take_turn(active, migration, lead=True)
            self._take_turn(passive, migration)
            return
        if not is_done:
            raise Violated(Violation("refused", f"upgrade on {passive.node_name}: {said}"))
        for name, rows in self._site.read_rows(self._site.find("active")).items():
            if self.hotel.is_shared(name) and (missing := served[name] - rows):
                raise Violated(Violation("rows not served", f"{len(missing)} rows of {name}, after the first turn"))
        self._take_turn(active, migration)

    def _take_turn(self, gateway: Gateway, migration: str, lead: bool = False) -> None:
        is_done, said = self._site.upgrade(gateway, migration, lead)
        if not is_done:
            raise Violated(Violation("refused", f"upgrade on {gateway.node_name}: {said}"))

    # Tables

    def _change_schema(self, statements: str, first: str = "passive") -> None:
        gateway = self._site.find(first)
        for each in (gateway, self._lab.other(gateway)):
            self._execute(each, statements)

    def _rewrite_releases(self, change: Callable[[Release], Release]) -> Release:
        """Let the way back suit the new schema too, and return the next release."""
        self.former = list(map(change, self.former))
        self.withdrawn = self.withdrawn and change(self.withdrawn)
        return replace(change(self.hotel.release), number=next(self._numbers))

    def create(self, name: str) -> None:
        self._change_schema(define_table(name))
        self.hotel.tables[name] = Table()

    def fill(self, name: str, role: str) -> None:
        self._write(name, 30 if role == "active" else 5, role)
        self.hotel.tables[name].is_in_use |= role == "active"

    def rename(self, old: str, new: str, way: str) -> None:
        hotel, migration = self.hotel, f"ALTER TABLE {old} RENAME TO {new}"
        needs_release = hotel.release.mentions(old) or old in hotel.key or way == "command"
        release = self._rewrite_releases(lambda each: each.rename(old, new))
        hotel.tables[new] = hotel.tables.pop(old)
        self.sight = replace(self.sight, served={**self.sight.served, new: self.sight.served[old]})
        if old in hotel.key:
            hotel.key = hotel.key - {old} | {new}
        if needs_release:
            self._install(release, way, migration)
        else:
            self._change_schema(migration)

    def rebuild(self, name: str) -> None:
        """Copy the rows into a new table that takes the old one's place, as a batch migration does."""
        with self._site.connect(self._site.find("active")) as connection:
            query = "SELECT pg_get_serial_sequence(%s, 'id')"
            [(sequence,)] = connection.execute(query, (name,))
        migration = _REBUILD.format(name, sequence)
        if name in self.sight.published:
            self._install(replace(self.hotel.release, number=next(self._numbers)), "command", migration)
        else:
            self._change_schema(migration)

    def drop(self, name: str) -> None:
        needs_release = self.hotel.release.mentions(name) or name in self.hotel.key
        release = self._rewrite_releases(lambda each: each.declare(name, "nothing"))
        self.hotel.key.discard(name)
        if needs_release:
            self._install(release, "restart")
        self._change_schema(f"DROP TABLE {name}", first="active")
        del self.hotel.tables[name]

    # Months

    def add_partition(self, name: str, log: str) -> None:
        self._add_partition(name, log, self._site.find("active"))
        self._write(log, 5)

    def _add_partition(self, name: str, log: str, *gateways: Gateway) -> None:
        self._forget_backup_of(name)
        self.hotel.months[name] = month = Month(log, next(self._numbers))
        for gateway in gateways:
            self._execute(gateway, define_month(name, month))

    def _forget_backup_of(self, name: str) -> None:
        """The manual doesn't say what a restore does with a name that has come to mean another table."""
        if self.backup and name in self.backup.months:
            self.backup = None

    def create_month(self, name: str, log: str, where: str) -> None:
        """Create a plain table on the ``active`` or the ``passive`` gateway or on ``both``. The active one loads it."""
        self._forget_backup_of(name)
        gateways = [self._site.find(role) for role in ("passive", "active") if where in (role, "both")]
        month = Month(log, next(self._numbers), "new", frozenset(gateway.name for gateway in gateways))
        for gateway in gateways:
            self._execute(gateway, define_month(name, month))
        self.hotel.months[name], self.hotel.tables[name] = month, Table()
        if where != "passive":
            self.fill(name, "active")

    def complete_month(self, name: str) -> None:
        """Create it on the gateway that lacks it."""
        month = self.hotel.months[name]
        [gateway] = [each for each in self._lab.gateways if each.name not in month.gateways]
        self._execute(gateway, define_month(name, month))
        month.gateways = GATEWAYS

    def attach(self, name: str) -> None:
        self._forget_backup_of(name)
        hotel, month = self.hotel, self.hotel.months[name]
        statement = f"ALTER TABLE {month.log} ATTACH PARTITION {name} FOR VALUES IN ({month.number})"
        self._execute(self._site.find("active"), statement)
        month.state, month.gateways = "attached", GATEWAYS
        rows = hotel.tables.pop(name).due
        hotel.tables[month.log].due |= rows
        hotel.tables[month.log].deleted -= rows
        hotel.retired -= rows

    def detach(self, name: str, how: str) -> None:
        month = self.hotel.months[name]
        self.hotel.tables[name] = Table(self._retire(name), was_local=True)
        statement = f"ALTER TABLE {month.log} DETACH PARTITION {name} {'CONCURRENTLY' * (how == 'concurrently')}"
        self._execute(active := self._site.find("active"), statement)
        month.state, month.checks = "detached", self._site.read_checks(active, name)

    def _retire(self, name: str) -> set[str]:
        """Note that a partition's rows leave its log, and return them."""
        rows = self._site.read_rows(self._site.find("active"), [name])[name]
        log = self.hotel.tables[self.hotel.months[name].log]
        log.due -= rows
        log.deleted |= rows
        self.hotel.retired |= rows
        return rows

    def rename_month(self, old: str, new: str) -> None:
        hotel = self.hotel
        self._forget_backup_of(old)
        self._forget_backup_of(new)
        self._execute(self._find_holder(old), f"ALTER TABLE {old} RENAME TO {new}")
        hotel.months[new] = hotel.months.pop(old)
        if old in hotel.tables:
            table = hotel.tables.pop(old)
            hotel.tables[new] = Table(table.due, is_in_use=table.is_in_use)

    def _find_holder(self, name: str, role: str = "active") -> Gateway:
        """Return the gateway with this role, or the other one if only that has the table."""
        gateway = self._site.find(role)
        return gateway if self.hotel.has_table(gateway.name, name) else self._lab.other(gateway)

    def drop_partition(self, name: str) -> None:
        """Drop an attached or a detached month, on one gateway."""
        hotel = self.hotel
        hotel.expired |= hotel.tables.pop(name).due if name in hotel.tables else self._retire(name)
        self._execute(self._find_holder(name), f"DROP TABLE {name}")
        del hotel.months[name]

    def drop_month(self, name: str, first: str) -> None:
        """Drop a new month on each gateway. If it is shared, the pair is judged in between."""
        month, gateway = self.hotel.months[name], self._find_holder(name, first)
        self._execute(gateway, f"DROP TABLE {name}")
        month.state, month.gateways = "dropped", month.gateways - {gateway.name}
        self.hotel.tables[name] = Table()
        if month.gateways:
            if self.hotel.is_shared(name):
                self._await_order()
            self._execute(self._lab.other(gateway), f"DROP TABLE {name}")
        del self.hotel.months[name], self.hotel.tables[name]

    def check_verdict_in_time(self) -> None:
        """A table that the spare lacks ends "protected" sooner than the pair must settle."""
        active = self._site.find("active")
        if any(self.hotel.has_table(active.name, name) for name in self.hotel.list_waiting()):
            has_ended = until(lambda: not self._site.is_protected(active), LAG_S)
            if not has_ended and self._site.is_protected(active):
                raise Violated(Violation("wrongly protected", f"{LAG_S:g} s after a table has begun to wait"))

    # Files

    def save(self, path: str, pause_s: str, readers: str) -> None:
        self.snapshot = None
        self.hotel.files[path] = file = File(f"version {next(self._numbers)}", server_reads=readers == "public")
        self._insist(f"saving {path}", lambda: Portal(self._site.find("active")).save(path, file, pause_s))

    def move(self, old: str, new: str) -> None:
        """Move a file or a folder."""
        self.snapshot, files = None, self.hotel.files
        self._insist(f"moving {old}", lambda: Portal(self._site.find("active")).move(old, new))
        for path in [path for path in files if f"{path}/".startswith(f"{old}/")]:
            files[new + path.removeprefix(old)] = files.pop(path)

    def pack(self) -> None:
        def pack_all() -> None:
            packed = Portal(self._site.find("active")).pack()
            if packed != {path: file.content for path, file in self.hotel.files.items()}:
                raise LabError(f"the archive has {packed}")

        self._insist("packing the directory", pack_all)

    # Answers

    def share(self, name: str) -> None:
        self.hotel.key.add(name)
        self.hotel.tables[name].is_kept_local = False
        self._install(self.hotel.release, "restart")

    def unshare(self, name: str) -> None:
        """Take a table out of the key, and leave the question open."""
        self.hotel.key.discard(name)
        self._install(self.hotel.release, "restart")

    def keep_local(self, name: str) -> None:
        self._command(self._site.find("active"), "share", "--keep-local", name)
        self.hotel.tables[name].is_kept_local = True

    def choose(self, role: str) -> None:
        """Say whose data counts."""
        self._prefer(self.sight.served if role == "active" else self.sight.spare, self.sight.disputed)
        self._command(self._site.find(role), "share")
        for name in self.sight.disputed:
            self.hotel.tables[name].is_copied = True

    # Backups and snapshots

    def _note_copy(self, gateway: Gateway) -> Copy:
        return Copy(gateway, self._site.read_rows(gateway), self.sight.published, deepcopy(self.hotel.months))

    def back_up(self, role: str) -> None:
        gateway, file = self._site.find(role), self._site.backups / "hotel.dump"
        self.backup = self._note_copy(gateway)
        file.unlink(missing_ok=True)
        self._command(gateway, "database", "backup", str(file))

    def restore(self) -> None:
        """Restore the shared tables. That may be refused if tables or partitions have come or gone since."""
        backup, tables, active = self.backup, self.hotel.tables, self._site.find("active")
        assert backup is not None
        words = ("database", "restore", str(self._site.backups / "hotel.dump"), "--yes")
        if backup.rows.keys() == tables.keys() and backup.months == self.hotel.months:
            self._command(active, *words)
        else:
            try:
                active.cli(*words, timeout_s=TIMEOUT_S)
            except CommandFailed as refusal:
                self._tell(str(refusal))
                return
        if lacking := backup.shared - tables.keys():
            raise Violated(Violation("restored in part", f"it has succeeded without {', '.join(sorted(lacking))}"))
        with self._guests.pause:
            now = self._site.read_rows(active)
            for name in self.sight.published & backup.rows.keys():
                if name in backup.shared or now[name] != self.sight.served[name]:
                    table, rows = tables[name], backup.rows[name] - (self.hotel.retired if name in LOGS else set())
                    # The backup may have the sales that were made while it ran.
                    table.deleted = set() if name == SALES else (table.deleted | table.due) - rows
                    table.due = set(rows)

    def take_snapshot(self, role: str) -> None:
        gateway = self._site.find(role)
        self.snapshot = self._note_copy(gateway)
        self._site.take_snapshot(gateway)

    def restore_snapshot(self, peer: str) -> None:
        """Put the snapshot back while the other gateway is ``on``, or is ``off`` until the restored one has sold."""
        snapshot, self.snapshot = self.snapshot, None
        assert snapshot is not None
        gateway, other = snapshot.gateway, self._lab.other(snapshot.gateway)
        self._lose(gateway, but=snapshot.rows)
        self._may_archive = True
        for name, table in self.hotel.tables.items():
            table.is_copied &= name in snapshot.shared
            if peer == "off":
                table.deleted.clear()
        self._site.restore_snapshot(gateway)
        if peer == "on":
            self._site.power_on(gateway)
            return
        self._guests.await_sale(FAULT_S)
        with self._guests.pause:
            self._lab.faults.power_off(other)
            shared = [name for name in self.hotel.tables if self.hotel.is_shared(name) or name in self.sight.published]
            self._prefer({}, shared)
        self._site.power_on(gateway)

        def sells() -> bool:
            with contextlib.suppress(ClusterError):
                gateway.call("take_over", by="operator")
            return self._guests.await_sale(1.0)

        self._tell(f"the restored gateway {'sells' if until(sells, self._patience_s) else 'does not sell'}")
        self._site.power_on(other)
        with self._guests.pause:  # either gateway's data may count
            self._prefer({}, shared)

    # The pair

    def _lose(self, gateway: Gateway, but: Rows) -> None:
        """End a gateway once the other one has all sales. What only it has is gone with its disk, but for some rows."""
        with self._guests.pause:
            self._await_order()
            self._lab.faults.power_off(gateway)
            for name, rows in self._site.read_rows(self._lab.other(gateway)).items():
                self.hotel.tables[name].due &= rows | but.get(name, set())

    def form_again(self) -> None:
        """Both leave, the passive gateway first. The one that was active forms the new pair."""
        self.snapshot = None
        for name in self.hotel.list_months("detached"):  # a new pair takes it for an ordinary table
            self._forget_backup_of(name)
            self.hotel.months[name].state = "new"
            if name in self.hotel.list_waiting():
                self.complete_month(name)
        active = self._site.find("active")
        self._prefer(self.sight.served, self._list_uncopied())
        for gateway in (self._lab.other(active), active):
            self._insist("leave", lambda gateway=gateway: gateway.call("leave"))
            until(lambda gateway=gateway: gateway.role() == "standalone")
        self._site.form(active)
        self.hotel.note_forming()
        if self.hotel.is_accepted:  # a new pair need not know what the former one has accepted
            self.accept()

    def replace(self, role: str) -> None:
        """A gateway dies, and a new machine joins. What only the dead one had is lost."""
        self.snapshot = None
        dead = self._site.find(role)
        survivor = self._lab.other(dead)
        self._lose(dead, but={})
        self.hotel.note_replacement(dead.name, survivor.name)
        self._site.find("active")
        self._insist("replace", lambda: survivor.call("replace"))
        self._site.renew(dead)
        self._insist("join", lambda: join(self._lab, dead, survivor.call("pairing_code")["code"]))

    # Changes on one gateway

    def hotfix(self, kind: str, role: str) -> None:
        gateway, counts = self._site.find(role), self.hotel.hotfixes[kind]
        counts[gateway.name] += 1
        self._execute(gateway, define_hotfix(kind, counts[gateway.name]))

    def repeat_hotfix(self, kind: str) -> None:
        counts = self.hotel.hotfixes[kind]
        behind = min(counts, key=counts.__getitem__)
        self.hotfix(kind, "active" if behind == self._site.find("active").name else "passive")
        self.hotel.is_accepted &= kind != "function"

    def accept(self, role: str = "active") -> None:
        """Accept all differences. The command may fail for those that can stop replication."""
        self.snapshot = None
        gateway, differences = self._site.find(role), self.hotel.list_differences()
        if differences == ["function"] and not self.hotel.list_waiting():
            self._command(gateway, "definitions", "--accept")
        else:
            with contextlib.suppress(CommandFailed):
                gateway.cli("definitions", "--accept", timeout_s=TIMEOUT_S)
        self.hotel.is_accepted = "function" in differences

    # Faults

    def fail_over(self) -> None:
        """It must be refused while it would leave the rows of a waiting table behind."""
        hotel, active = self.hotel, self._site.find("active")
        waiting = [name for name in hotel.list_waiting() if hotel.has_table(active.name, name)]
        if not waiting:
            self._insist("failover", lambda: self._site.find("active").call("failover"))
            return
        try:
            active.call("failover")
        except ClusterError as refusal:
            self._tell(str(refusal))
            return
        if filled := [name for name in waiting if hotel.tables[name].due]:
            raise Violated(Violation("rows not served", f"a failover on request has left {', '.join(filled)} behind"))

    def split_job(self, name: str, log: str) -> None:
        """Let a job add the same partition on both sides of a split-brain."""
        self.split_brain(lambda: self._add_partition(name, log, *self._lab.gateways))

    def split_brain(self, job: Callable[[], None] = lambda: None) -> None:
        """Cut every link, and write on both gateways."""
        faults, gateways, tables = self._lab.faults, self._lab.gateways, self.hotel.tables
        before = {name: tables[name].due.copy() for name in (SALES, *LOGS)}
        cables = self._lab.cables.keys() - self._lab.lans.keys()
        for cable in cables:
            faults.pull(gateways[0], cable)
        faults.isolate()
        if not until(lambda: all(gateway.role() == "active" for gateway in gateways), self._patience_s):
            raise LabError("the gateways have not both become active")
        job()
        for gateway, name in itertools.product(gateways, before):
            self._insist(f"a write to {name}", partial(self._guests.write, gateway, name, 3))
        with self._guests.pause:
            faults.isolate(False)
            for cable in cables:
                faults.plug(gateways[0], cable)
            self._site.find("active")
            self._prefer(before, before)

    def power_cut(self, role: str) -> None:
        gateway = self._site.find(role)
        self._lab.faults.power_off(gateway)
        self._guests.await_sale(FAULT_S)
        self._site.power_on(gateway)

    def reboot(self, role: str) -> None:
        gateway = self._site.find(role)
        assert gateway.agent is not None
        gateway.agent.terminate()
        gateway.agent.wait(TIMEOUT_S)
        gateway.agent = None
        self._lab.faults.reboot(gateway)
        gateway.wait_until_ready(TIMEOUT_S)

    def kill_agent(self, role: str) -> None:
        gateway = self._site.find(role)
        self._lab.faults.kill_agent(gateway)
        gateway.start_agent()
        gateway.wait_until_ready(TIMEOUT_S)

    def kill_database(self, role: str) -> None:
        server = self._site.find(role).postgres_in_place()
        server.kill_postmaster()
        server.start()

    def pull(self, cable: str, role: str) -> None:
        """Pull a cable until the pair has noticed it."""
        gateway = self._site.find(role)
        self._lab.faults.pull(gateway, cable)
        until(lambda: not self._site.is_protected(gateway), FAULT_S)
        self._guests.await_sale(FAULT_S)
        self._lab.faults.plug(gateway, cable)
