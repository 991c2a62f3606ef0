"""Writes the SQL that gives one gateway the other one's definition. Nothing here reads a database.

In each function, ``old`` is the object on the gateway where the SQL runs, and ``new`` is what it is to become. Either
is None where a gateway lacks the object.
"""

import re
from collections.abc import Collection, Iterator
from typing import Final

from ..scope.table_schema import type_fits_into
from .worker_api import Details, TimeZone

_TEXT_TYPES: Final = ("text", "character", "bpchar")


def write_change(old: Details | None, new: Details | None, taken: Collection[str] = ()) -> str:
    """:param taken: the names of the table's constraints and indexes, where the SQL runs."""
    if old and new and "shape" in old and old["shape"] == new.get("shape"):
        clear, fill = old.get("clear", ""), new.get("fill", new["create"])
        return _join(clear, fill) if clear.endswith(";") or not clear else f"{clear} {fill}"
    create = new["create"] if new else ""
    removal = [old["detach"], old.get("drop", "")] if old else []
    if new and (label := new.get("label")) and label != (old and old.get("label")):
        if label in taken:  # PostgreSQL chooses another name
            create = re.sub(rf"( CONSTRAINT)? {re.escape(label)}(?= )", "", create, count=1)
        elif old:  # a replaced key is listed twice, so this may have run already
            removal.append(new["drop"])
    return _join(*removal, create, new["attach" if old else "finish"] if new else "")


def write_table_change(old: Details | None, new: Details | None) -> str:
    if old and new and ("shape" not in old or old["shape"] != new.get("shape")):
        return f"-- No statement changes how a table is partitioned. Move its rows to a new one:\n-- {new['create']!r}"
    return write_change(old, new) if new or not old else f"-- This deletes the table's rows.\n{write_change(old, new)}"


def write_rename(old: Details, new: Details) -> str:
    return f"ALTER TABLE {old['table']} RENAME {old['label']} TO {new['label']};"


def write_guard(table: str, condition: str) -> str:
    """Return SQL that fails if a cast would cut or round a value. PostgreSQL would do either in silence."""
    head, name = f"ALTER TABLE {table}", '"no value may change"'
    return f"{head} ADD CONSTRAINT {name} CHECK ({condition});\n{head} DROP CONSTRAINT {name};"


def write_column_change(old: Details | None, new: Details | None) -> str:
    if not (old and new) or (new["is_generated"] and not old["is_generated"]):
        warning = "-- This deletes the column's values.\n" if old and not old["is_generated"] else ""
        return warning + write_change(old, new)
    head = f"ALTER TABLE {old['table']} ALTER {old['label']}"
    statements = [f"{head} DROP EXPRESSION;"] if old["is_generated"] and not new["is_generated"] else []
    if old["type"] != new["type"]:
        statements += [old["detach"], *_retype(head, old, new), new["attach"]]
    if old["is_required"] != new["is_required"]:
        statements.append(f"{head} {'SET' if new['is_required'] else 'DROP'} NOT NULL;")
    return _join(*statements)


def _retype(head: str, old: Details, new: Details) -> Iterator[str]:
    change = f"{head} TYPE {new['type']}"
    # Without a cast, a value that is too long is refused. With one, it would be cut.
    is_same_base = old["type"].partition("(")[0] == new["type"].partition("(")[0]
    is_text = new["type"].startswith(_TEXT_TYPES)
    if not (is_text or new["is_generated"] or old["enums"] or type_fits_into(old["type"], new["type"])):
        label = old["label"]
        yield write_guard(old["table"], f"to_jsonb({label}::{new['type']}::{old['type']}) = to_jsonb({label})")
    if is_same_base or is_text or new["is_generated"]:
        yield f"{change};"
        return
    if "default" in old:  # it may have no cast to the new type
        yield f"{head} DROP DEFAULT;"
    if old["enums"]:  # no cast leads from one enum to another
        yield f"{head} TYPE text;"
    yield f"{change} USING {old['label']}::{new['type']};"
    if "default" in old and "default" in new:  # a sequence stays this gateway's own
        yield f"{head} SET DEFAULT {old['default'] if old['default'].startswith('nextval(') else new['default']};"


def write_enum_change(old: Details | None, new: Details | None) -> str:
    """Add or rename values. PostgreSQL can't remove one, so the type is then made anew."""
    if old and new:
        head, before, after = f"ALTER TYPE {old['label']}", old["values"], new["values"]
        if set(before) <= set(after):
            places = [f" BEFORE {before[0]}" if before else "", *(f" AFTER {each}" for each in after)]
            added = [(each, place) for each, place in zip(after, places, strict=False) if each not in before]
            return _join(*(f"{head} ADD VALUE {each}{place};" for each, place in added))
        renamed = [(one, other) for one, other in zip(before, after, strict=False) if one != other]
        if len(before) == len(after) and not any(one in after or other in before for one, other in renamed):
            return _join(*(f"{head} RENAME VALUE {one} TO {other};" for one, other in renamed))
    return write_change(old, new)


def write_time_zone_change(old: TimeZone, new: TimeZone) -> str:
    if not old["setter"]:
        return f"-- The app's database URL sets the time zone. Write {new['name']} there."
    return f"{old['setter']} TO '{new['name'].replace("'", "''")}';"


def _join(*statements: str) -> str:
    """Return SQL that changes all or nothing."""
    sql = "\n".join(filter(None, statements))
    return f"BEGIN;\n{sql}\nCOMMIT;" if ";\n" in sql or "; " in sql else sql
