"""A gateway as its administrator changes it, and the kinds of change. Each change leaves its undo behind.

Everything happens in the gateway's own network namespace, directory and PostgreSQL server.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
from psycopg import sql

from sample_app.lab import Gateway, LabError
from sample_app.lab.namespace import run

from .hotel import Hotel
from .verdict import Side, Wan, Write
from .writers import connect, portal_of

SIDES: tuple[Side, ...] = ("active", "passive")
WANS: tuple[Wan, ...] = ("shared", "own")


class Machine:
    """One gateway, for one episode. An undo may find its work done, by the agent or by a reboot.

    :param page: a file that both gateways have.
    """

    def __init__(self, hotel: Hotel, gateway: Gateway, page: Write) -> None:
        self.hotel = hotel
        self.lab = hotel.lab
        self.gateway = gateway
        self.page = page
        self.portal = portal_of(gateway)
        self.postgres = gateway.postgres_in_place()
        self._undo = contextlib.ExitStack()
        self._moves_before = len(hotel.moves)

    @property
    def kept_role(self) -> bool:
        """Whether it has had its role since the change. Otherwise the agent has set up its own objects anew."""
        return len(self.hotel.moves) == self._moves_before

    def on_undo(self, step: Callable[..., object], *arguments: Any) -> None:
        self._undo.callback(step, *arguments)

    def undo(self) -> None:
        self._undo.close()

    # The network

    def sysctl(self, name: str, value: object) -> None:
        """Set a sysctl below ``net.ipv4``, which belongs to the namespace."""
        key = f"net/ipv4/{name}"
        with self.gateway.namespace.entered():
            before = Path("/proc/sys", key).read_text().strip()
        self.gateway.namespace.sysctl({key: value})
        self.on_undo(self.gateway.namespace.sysctl, {key: before})

    def run(self, command: str, undo: str = "") -> None:
        """Run a command such as ``ip`` or ``tc`` in the namespace."""
        self.gateway.namespace.run(*command.split())
        if undo:
            self.run_on_undo(undo)

    def run_on_undo(self, command: str) -> None:
        self.on_undo(self._run_unless_done, command)

    def add(self, kind: str, what: str) -> None:
        """Add a ``route``, ``rule``, ``address`` or ``neighbour``."""
        self.run(f"ip {kind} add {what}", undo=f"ip {kind} del {what}")

    def add_interface(self, name: str, address: str) -> None:
        """Add an interface with carrier that leads nowhere."""
        self.run(f"ip link add {name} up type veth peer name {name}-end", undo=f"ip link del {name}")
        self.run(f"ip link set {name}-end up")
        self.run(f"ip address add {address} dev {name}")

    def nft(self, script: str) -> None:
        self.gateway.namespace.run("nft", "-f", "-", stdin=script)

    def add_chain(self, hook: str, rules: str, chain_type: str = "filter", priority: int = 0) -> None:
        """Add an nftables table of the administrator's, with one chain."""
        self.nft(f"table ip admin {{ chain main {{ type {chain_type} hook {hook} priority {priority}; {rules}; }}; }}")
        self.run_on_undo("nft delete table ip admin")

    def _run_unless_done(self, command: str) -> None:
        with contextlib.suppress(LabError):
            self.run(command)

    # PostgreSQL

    def sql(self, statement: str | sql.Composed, undo: str = "") -> list[tuple[Any, ...]]:
        """Run a statement as the superuser, and return its rows."""
        if not self.postgres.running():
            self.postgres.start()
        with connect(self.gateway) as connection:
            cursor = connection.execute(statement)
            rows = cursor.fetchall() if cursor.description else []
        if undo:
            self.on_undo(self._sql_unless_done, undo)
        return rows

    def alter_system(self, name: str, value: str | None) -> None:
        """Set a setting of the server, or reset it with None."""
        self.on_undo(self.write_setting, name, self.read_settings().get(name))
        self.write_setting(name, value)

    def read_settings(self) -> dict[str, str]:
        """Return what ``ALTER SYSTEM`` has set."""
        return dict(self.sql("SELECT name, setting FROM pg_file_settings WHERE sourcefile LIKE '%.auto.conf'"))

    def write_setting(self, name: str, value: str | None) -> None:
        statement = "ALTER SYSTEM RESET {0}" if value is None else "ALTER SYSTEM SET {0} = {1}"
        self.sql(sql.SQL(statement).format(sql.Identifier(name), value))
        self.reload_postgres()

    def edit_configuration(self, name: str, edit: Callable[[str], str]) -> None:
        """Change a file in PostgreSQL's data directory, and reload."""
        path = self.postgres.data / name
        before = path.read_text()
        self.on_undo(self.reload_postgres)
        self.on_undo(path.write_text, before)
        path.write_text(edit(before))
        self.reload_postgres()

    def reload_postgres(self) -> None:
        self.sql("SELECT pg_reload_conf()")

    def leave_transaction_open(self, statements: str) -> None:
        connection = connect(self.gateway)
        self.on_undo(connection.close)
        connection.execute(f"BEGIN; {statements}")

    def _sql_unless_done(self, statement: str) -> None:
        with contextlib.suppress(psycopg.errors.DuplicateObject, psycopg.errors.UndefinedObject):
            self.sql(statement)

    # Files

    def chmod(self, path: Path, mode: int) -> None:
        self.on_undo(path.chmod, path.stat().st_mode)
        path.chmod(mode)

    def mount(self, source: str | Path, target: Path, *options: str) -> None:
        assert target.resolve().is_relative_to(self.gateway.directory)
        run(["mount", *options, str(source), str(target)])
        self.on_undo(run, ["umount", "--lazy", str(target)])


@dataclass(frozen=True)
class Kind:
    """A kind of change.

    :param harmless: it must raise no alarm and move no role. Any other kind may.
    :param other_fails: the other gateway loses power, rather than the active one.
    """

    make: Callable[[Machine], None]
    harmless: bool = False
    sides: tuple[Side, ...] = SIDES
    wans: tuple[Wan, ...] = WANS
    other_fails: bool = False


KINDS: dict[str, Kind] = {}


def change(
    harmless: bool = False, side: Side | None = None, wan: Wan | None = None, other_fails: bool = False
) -> Callable[[Callable[[Machine], None]], None]:
    """Register a function as the kind of its name. ``side`` and ``wan`` restrict where it can happen."""

    def register(make: Callable[[Machine], None]) -> None:
        KINDS[make.__name__] = Kind(make, harmless, (side,) if side else SIDES, (wan,) if wan else WANS, other_fails)

    return register
