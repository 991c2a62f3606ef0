"""Each state of a table, from what the gateways declare, publish and have."""

from itertools import product

import pytest

from flask_hsmx_cluster.replication.inventory_api import Amount
from flask_hsmx_cluster.sharing.states import LOCAL, Facts, Side, State, find_state

SIDES = {
    "shares": Side("x"),
    "keeps": Side("x", keeps=True),
    "keeps new": Side("x", keeps=True, is_new=True),
    "keeps other": Side("y", keeps=True),
    "local": Side(LOCAL),
    "guesses": Side(""),
    "lacks": Side("", exists=False),
}
ROWS = Amount(30, "a")
#: The active and the passive gateway's data.
DATA = {
    "same": (ROWS, ROWS),
    "spare empty": (ROWS, Amount(0)),
    "spare has seeds": (ROWS, Amount(1, "b", are_seeds=True)),
    "active empty": (Amount(0), ROWS),
    "other rows": (ROWS, Amount(30, "b")),
    "unreadable": (ROWS, Amount(None)),
}
OTHER_RELEASE, OPEN, LED = {"is_same_release": False}, {"is_open": True}, {"is_led": True}
#: A row with one state needs no measurement. The others have a state for each entry of DATA.
TABLE = [
    ("shares", "shares", {}, "AS_DECLARED"),
    ("shares", "shares", OPEN, "AS_DECLARED"),
    ("guesses", "guesses", {}, "AS_DECLARED"),
    ("guesses", "local", OPEN, "AS_DECLARED"),
    ("guesses", "guesses", OPEN | OTHER_RELEASE, "UNDECIDED"),
    ("guesses", "guesses", OPEN, "UNDECIDED" + " LEFT_BEHIND" * 5),
    ("guesses", "lacks", OPEN, "UNDECIDED" + " LEFT_BEHIND" * 5),
    ("keeps", "keeps", {}, "SAFE SAFE SAFE DISPUTED DISPUTED DISPUTED"),
    ("shares", "keeps", {}, "SAFE SAFE SAFE DISPUTED DISPUTED DISPUTED"),
    ("keeps", "shares", {}, "SAFE SAFE SAFE DISPUTED DISPUTED DISPUTED"),
    ("keeps new", "keeps new", {}, "SAFE SAFE SAFE DISPUTED DISPUTED DISPUTED"),
    ("keeps new", "lacks", {}, "SAFE"),
    ("keeps new", "shares", {}, "SAFE"),
    ("keeps", "shares", {"was_lacked": True}, "SAFE"),
    ("keeps", "keeps", {"was_lacked": True}, "SAFE SAFE SAFE DISPUTED DISPUTED DISPUTED"),
    ("keeps", "keeps", LED, "SAFE"),
    ("keeps", "local", OTHER_RELEASE, "KEPT KEPT KEPT DISPUTED DISPUTED DISPUTED"),
    ("keeps", "keeps other", OTHER_RELEASE, "KEPT KEPT KEPT DISPUTED DISPUTED DISPUTED"),
    ("keeps", "local", OTHER_RELEASE | LED, "KEPT"),
    ("local", "keeps", OTHER_RELEASE, "KEPT"),
]


@pytest.mark.parametrize(("active", "passive", "more", "states"), TABLE)
def test_state(active: str, passive: str, more: dict[str, bool], states: str) -> None:
    facts = Facts(SIDES[active], SIDES[passive], **more)
    measured = [find_state(facts, amounts) for amounts in DATA.values()]
    found = measured if find_state(facts) is State.UNMEASURED else [find_state(facts)]
    assert " ".join(state.name for state in found) == states


def test_spares_rows_are_replaced_unasked_only_in_a_table_that_was_never_local() -> None:
    for active, passive, is_same_release, is_open in product(SIDES.values(), SIDES.values(), *[(False, True)] * 2):
        if find_state(Facts(active, passive, is_same_release, is_open), DATA["other rows"]) is State.SAFE:
            assert active.is_new and not passive.keeps
