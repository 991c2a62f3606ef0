"""The kinds of step, when each is possible, and how the next one is drawn.

A step is written as ``release:room:local:command``. A fault after ``+`` strikes before the pair has settled.
"""

import random
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from fnmatch import fnmatch
from itertools import product
from typing import NamedTuple

from .deeds import Operator
from .hotel import FOLDERS, GATEWAYS, HOTFIXES, LOGS, MONTH_NAMES, NAMES, PATHS, PATTERN

Words = tuple[str, ...]
ROLES = ("active", "passive")
MAX_TABLES = 6
MAX_MONTHS = 8
#: The share of the steps that a fault follows at once, and of those that stay with the last step's table.
HASTE = 0.15
FOCUS = 0.7


class Kind(NamedTuple):
    """How often a kind is drawn while it is possible, and the arguments that are possible now."""

    weight: float
    list_arguments: Callable[[Operator], Iterable[Words]]


def _tables(operator: Operator) -> list[str]:
    return sorted(operator.hotel.tables.keys() & {*NAMES})


def _free_names(operator: Operator) -> list[str]:
    return [name for name in NAMES if name not in operator.hotel.tables]


def _free_months(operator: Operator) -> list[str]:
    months = operator.hotel.months
    return [name for name in MONTH_NAMES if name not in months and len(months) < MAX_MONTHS]


def _may_upgrade(operator: Operator) -> bool:
    return not operator.sight.undecided and operator.hotel.has_equal_tables()


def _ways(operator: Operator) -> Words:
    """The command takes three times as long."""
    return ("restart", "systemctl") * 2 + ("command",) * _may_upgrade(operator)


def _if(condition: object, *choices: Iterable[str]) -> Iterable[Words]:
    return product(*choices) if condition else ()


def _list_releases(operator: Operator) -> Iterator[Words]:
    """Each changes whether a table is shared, or declares what the operator has decided."""
    hotel = operator.hotel
    for name, how in product(_tables(operator), ("shared", "shared", "local", "model", "nothing")):
        is_contradiction = how == "local" and name in hotel.key
        if hotel.release.declare(name, how) != hotel.release and not is_contradiction:
            yield from product([name], [how], _ways(operator))


def _list_fills(operator: Operator) -> Iterator[Words]:
    for name in _tables(operator):
        yield from product([name], ROLES[:1] if name in operator.sight.published else ROLES)


def _list_renames(operator: Operator) -> Iterator[Words]:
    """Only the command may rename a shared table."""
    for name, way in product(_tables(operator), _ways(operator)):
        yield from _if(way == "command" or name not in operator.sight.published, [name], _free_names(operator), [way])


def _list_rebuilds(operator: Operator) -> Iterable[Words]:
    return product(name for name in _tables(operator) if name not in operator.sight.published or _may_upgrade(operator))


def _list_unanswered(operator: Operator) -> list[str]:
    return [name for name in _tables(operator) if operator.hotel.is_undeclared(name) and name not in operator.hotel.key]


def _list_incomplete(operator: Operator) -> list[str]:
    hotel = operator.hotel
    return [name for name in hotel.list_months("new") if hotel.months[name].gateways != GATEWAYS]


def _list_attachable(operator: Operator) -> Iterator[Words]:
    """The active gateway has the table with all its rows."""
    hotel, sight = operator.hotel, operator.sight
    for name in hotel.list_months("new", "detached"):
        is_whole = hotel.has_table(sight.active, name) and hotel.tables[name].due <= sight.served.get(name, set())
        yield from _if(is_whole and name not in sight.disputed, [name])


def _list_removable(operator: Operator) -> list[str]:
    """Each log keeps a partition to write to."""
    return [name for log in LOGS if len(names := operator.hotel.list_partitions(log)) > 1 for name in names]


def _list_month_renames(operator: Operator) -> Iterable[Words]:
    return product([*operator.hotel.list_months("attached"), *_list_incomplete(operator)], _free_months(operator))


def _list_hotfixes(operator: Operator) -> Iterable[Words]:
    return product([kind for kind in HOTFIXES if kind not in operator.hotel.list_differences()], ROLES)


def _list_moves(operator: Operator) -> Iterator[Words]:
    """A file may replace another one, and a folder one without files."""
    files = operator.hotel.files
    yield from ((old, new) for old, new in product(files, PATHS[:4]) if old != new)
    used = [folder for folder in FOLDERS if any(path.startswith(f"{folder}/") for path in files)]
    yield from product(used, [folder for folder in FOLDERS if folder not in used] * len(files))


KINDS = {
    "release": Kind(11, _list_releases),
    "take_back": Kind(7, lambda operator: _if(operator.former, _ways(operator))),
    "install_again": Kind(8, lambda operator: _if(operator.withdrawn, _ways(operator))),
    "create": Kind(4, lambda operator: _if(len(_tables(operator)) < MAX_TABLES, _free_names(operator))),
    "fill": Kind(10, _list_fills),
    "rename": Kind(3, _list_renames),
    "rebuild": Kind(1.5, _list_rebuilds),
    "drop": Kind(2, lambda operator: _if(len(_tables(operator)) > 2, _tables(operator))),
    "add_partition": Kind(2, lambda operator: product(_free_months(operator), LOGS)),
    "create_month": Kind(9, lambda operator: product(_free_months(operator), LOGS, (*ROLES, "active", "both", "both"))),
    "complete_month": Kind(8, lambda operator: product(_list_incomplete(operator))),
    "attach": Kind(12, _list_attachable),
    "detach": Kind(4, lambda operator: product(_list_removable(operator), ("plainly", "concurrently"))),
    "rename_month": Kind(3, _list_month_renames),
    "drop_partition": Kind(
        4, lambda operator: product([*_list_removable(operator), *operator.hotel.list_months("detached") * 4])
    ),
    "drop_month": Kind(4, lambda operator: product(operator.hotel.list_months("new"), ROLES)),
    "save": Kind(8, lambda operator: product(PATHS, ("0", "0.2", "3"), ("public", "public", "private"))),
    "move": Kind(5, _list_moves),
    "pack": Kind(3, lambda operator: _if(operator.hotel.files)),
    "share": Kind(4, lambda operator: product(_list_unanswered(operator))),
    "unshare": Kind(1, lambda operator: product(sorted(filter(operator.hotel.is_undeclared, operator.hotel.key)))),
    "keep_local": Kind(6, lambda operator: product(sorted(operator.sight.undecided & {*_list_unanswered(operator)}))),
    "choose": Kind(10, lambda operator: _if(operator.sight.disputed, ROLES)),
    "back_up": Kind(3, lambda operator: product(ROLES)),
    "restore": Kind(6, lambda operator: _if(operator.backup and operator.hotel.has_equal_tables())),
    "take_snapshot": Kind(2, lambda operator: _if(not operator.snapshot, ROLES)),
    "restore_snapshot": Kind(25, lambda operator: _if(operator.snapshot, ("on", "off"))),
    "form_again": Kind(3, lambda operator: _if(operator.hotel.has_equal_tables())),
    "replace": Kind(1.5, lambda operator: _if(operator.hotel.has_equal_tables(), ROLES)),
    "hotfix": Kind(5, _list_hotfixes),
    "repeat_hotfix": Kind(10, lambda operator: product(operator.hotel.list_differences())),
    "accept": Kind(8, lambda operator: _if(operator.hotel.list_differences(), ROLES)),
    "fail_over": Kind(2, lambda operator: _if(not operator.sight.undecided)),
    "split_brain": Kind(1.5, lambda operator: [()]),
    "split_job": Kind(1, lambda operator: product(_free_months(operator), LOGS)),
    "power_cut": Kind(2, lambda operator: product(ROLES)),
    "reboot": Kind(1, lambda operator: product(ROLES)),
    "kill_agent": Kind(1, lambda operator: product(ROLES)),
    "kill_database": Kind(1, lambda operator: product(ROLES)),
    "pull": Kind(1, lambda operator: product(("lan", "sync"), ROLES)),
}
#: These faults may follow these kinds at once.
SUDDEN = ("reboot", "reboot", "power_cut", "kill_agent")
INTERRUPTED = (
    "release",
    "take_back",
    "install_again",
    "rename",
    "share",
    "keep_local",
    "choose",
    "restore",
    "create_month",
)


def split(step: str) -> list[Words]:
    """Return the words of a step, and those of its fault."""
    return [tuple(part.split(":")) for part in step.split("+")]


def is_possible(operator: Operator, step: str) -> bool:
    return all(words[1:] in KINDS[words[0]].list_arguments(operator) for words in split(step))


def _is_owed_to_spare(kind: str, table: str) -> bool:
    """Return whether a failover on request must bring along what a step has just made."""
    return kind in ("save", "move") or (kind == "create_month" and fnmatch(table, PATTERN))


def draw(operator: Operator, dice: random.Random, without: Collection[str]) -> Iterator[str]:
    """Yield steps without end. Each suits the pair as the last one has left it.

    A kind that was just drawn is less likely for a while, because the faults lie where kinds meet.
    """
    recent: deque[str] = deque(maxlen=4)
    table = ""
    while True:
        choices = {name: list(kind.list_arguments(operator)) for name, kind in KINDS.items() if name not in without}
        names = [name for name, arguments in choices.items() if arguments]
        [name] = dice.choices(names, [KINDS[each].weight / 3 ** recent.count(each) for each in names])
        recent.append(name)
        focused = [words for words in choices[name] if words[:1] == (table,)]
        words = dice.choice(focused if focused and dice.random() < FOCUS else choices[name])
        table = next((word for word in reversed(words) if word in NAMES + MONTH_NAMES), table)
        step = ":".join((name, *words))
        faults = [fault for fault in SUDDEN if fault not in without]
        if faults and name in INTERRUPTED and dice.random() < HASTE * (3 if name == "choose" else 1):
            step += f"+{dice.choice(faults)}:{dice.choice(('active', *ROLES))}"
        elif "fail_over" in names and _is_owed_to_spare(name, table) and dice.random() < 2 * HASTE:
            step += "+fail_over"
        yield step


def take(operator: Operator, step: str) -> None:
    """Do a step, and wait until the pair has settled.

    :raises Violated: it does not.
    """
    for number, (name, *arguments) in enumerate(split(step)):
        if number and name in SUDDEN:
            operator.excuse_copies()
        getattr(operator, name)(*arguments)
    if name == "create_month":
        operator.check_verdict_in_time()
    operator.settle()
