"""Alembic histories drawn from a seed, with the rows that a guest writes at each of their revisions."""

from dataclasses import dataclass, field
from random import Random

from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

_TABLES = (
    "CREATE TABLE guest (id int PRIMARY KEY, mail text, price int, note text)",
    "CREATE TABLE log (id int, amount int)",
)


def sql(statement: str) -> str:
    return f"op.execute({statement!r})"


def guarded(statement: str) -> str:
    return f"if may_write(op.get_bind()): {sql(statement)}"


@dataclass
class MigrationHistory:
    """A generated series of migrations. The first step creates the tables; each method adds one kind of change.

    :param columns: the names of the columns for e-mail address and price, after each step.
    """

    random: Random
    steps: list[str] = field(default_factory=lambda: ["\n    ".join(map(sql, _TABLES))])
    columns: list[tuple[str, str]] = field(default_factory=lambda: [("mail", "price")])
    tables: list[str] = field(default_factory=lambda: ["guest"])
    kinds: list[str] = field(default_factory=list)

    @classmethod
    def draw(cls, random: Random) -> MigrationHistory:
        history = cls(random)
        changes = (
            *(history.add_column, history.drop_column, history.rename_column, history.move_column),
            *(history.convert, history.widen, history.update_rows, history.update_log),
            *(history.fill_table, history.move_to_table, history.recreate_table, history.commit_halfway),
        )
        for change in random.sample(changes, random.randint(1, 3)):
            history.kinds.append(change.__name__)
            change()
        return history

    def scope(self, new: bool) -> Scope:
        """Return what the new or the old firmware declares."""
        shared = (TableScope("public", name, "shared") for name in (self.tables if new else self.tables[:1]))
        return Scope((*shared, TableScope("public", "log", "bulk")))

    def write(self, revision: int, number: int) -> str:
        """Return what the firmware of a revision writes for a guest."""
        mail, price = self.columns[revision - 1]
        return (
            f"INSERT INTO guest (id, {mail}, {price}) VALUES ({number}, '{number}@example.com', {number * 50});"
            f"INSERT INTO log VALUES ({number}, {number})"
        )

    @property
    def _mail(self) -> str:
        return self.columns[-1][0]

    @property
    def _price(self) -> str:
        return self.columns[-1][1]

    def _add(self, *statements: str, mail: str = "", price: str = "") -> None:
        self.steps.append("\n    ".join(statements))
        self.columns.append((mail or self._mail, price or self._price))

    def _data(self, statement: str) -> str:
        """Return a data migration step, written either with or without awareness of the cluster."""
        return self.random.choice((guarded, guarded, sql))(statement)

    def add_column(self) -> None:
        self._add(sql("ALTER TABLE guest ADD nights int NOT NULL DEFAULT 7"))

    def drop_column(self) -> None:
        self._add(sql("ALTER TABLE guest DROP note"))

    def rename_column(self) -> None:
        self._add(sql(f"ALTER TABLE guest RENAME {self._price} TO amount"), price="amount")

    def move_column(self) -> None:
        former = self._mail
        copy = self._data(f"UPDATE guest SET email = upper({former})")
        self._add(sql("ALTER TABLE guest ADD email text"), copy, mail="email")
        self._add(sql(f"ALTER TABLE guest DROP {former}"))

    def convert(self) -> None:
        self._add(sql(f"ALTER TABLE guest ALTER {self._price} TYPE numeric(12, 2) USING {self._price} / 100.0"))

    def widen(self) -> None:
        self._add(sql("ALTER TABLE guest ALTER id TYPE bigint"))

    def update_rows(self) -> None:
        self._add(self._data(f"UPDATE guest SET {self._price} = {self._price} * 2"))

    def update_log(self) -> None:
        self._add(self._data("UPDATE log SET amount = amount + 1000"))

    def fill_table(self) -> None:
        self.tables.append("device")
        self._add(sql("CREATE TABLE device (id int PRIMARY KEY)"))
        self._add(guarded("INSERT INTO device SELECT id FROM guest"))

    def move_to_table(self) -> None:
        self.tables.append("bill")
        fill = guarded(f"INSERT INTO bill SELECT id, {self._price} FROM guest")
        self._add(sql("CREATE TABLE bill (id int PRIMARY KEY, total numeric)"), fill)
        self._add(sql(f"ALTER TABLE guest DROP {self._price}, ADD tip int"), price="tip")

    def recreate_table(self) -> None:
        self._add(
            sql("CREATE TABLE guest_new (LIKE guest INCLUDING ALL)"),
            sql("INSERT INTO guest_new SELECT * FROM guest"),
            sql("DROP TABLE guest"),
            sql("ALTER TABLE guest_new RENAME TO guest"),
        )

    def commit_halfway(self) -> None:
        index = "CREATE INDEX CONCURRENTLY IF NOT EXISTS by_amount ON log (amount)"
        self._add(f"with op.get_context().autocommit_block(): {sql(index)}")
