"""The hotel's schema, as SQL."""

from collections.abc import Iterator

from .hotel import DOOR_LOG, LOGS, SALES, SESSION_LOG, Hotel, Month

#: Each is formatted with the number of times that it was made.
_HOTFIXES = {
    "function": "CREATE OR REPLACE FUNCTION tax() RETURNS int LANGUAGE sql RETURN {};",
    "column": f"ALTER TABLE {SALES} ALTER note TYPE varchar(1{{}});",
    "enum": "ALTER TYPE payment ADD VALUE 'card {}';",
    "check": f"ALTER TABLE {SALES} DROP CONSTRAINT IF EXISTS price, ADD CONSTRAINT price CHECK (cents > -{{}});",
}
_FIRST_TABLES = f"""CREATE TYPE payment AS ENUM ('cash');
CREATE TABLE {SALES} (id serial PRIMARY KEY, name text, note varchar(1), payment payment, cents int);
CREATE TABLE {SESSION_LOG} (id serial, name text, month int, PRIMARY KEY (month, id)) PARTITION BY LIST (month);
CREATE TABLE {DOOR_LOG} (name text, month int) PARTITION BY LIST (month);"""


def define_table(name: str) -> str:
    return f"CREATE TABLE {name} (id serial PRIMARY KEY, name text);"


def define_month(name: str, month: Month) -> str:
    checks = "".join(f"ALTER TABLE {name} ADD {check};" for check in month.checks)
    if month.state == "attached":
        return f"CREATE TABLE {name} PARTITION OF {month.log} FOR VALUES IN ({month.number});{checks}"
    return f"CREATE TABLE {name} (LIKE {month.log} INCLUDING ALL);{checks}"


def define_hotfix(kind: str, count: int) -> str:
    return _HOTFIXES[kind].format(count)


def define_schema(hotel: Hotel, gateway: str) -> Iterator[str]:
    """Yield the statements that give a new machine what this gateway should have."""
    yield _FIRST_TABLES
    yield from map(define_table, hotel.tables.keys() - {SALES, *LOGS, *hotel.months})
    yield from (define_month(name, month) for name, month in hotel.months.items() if gateway in month.gateways)
    for kind, counts in hotel.hotfixes.items():
        yield from (define_hotfix(kind, count) for count in range(counts[gateway] + 1))
