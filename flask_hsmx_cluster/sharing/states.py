"""The state of a table or directory in a pair, from its declarations, its publications and its data. Pure logic.

The copy always comes from the active gateway. So the question is whether the passive one has anything to lose.
"""

from collections.abc import Sequence
from enum import Enum
from typing import Final, NamedTuple

from ..replication.inventory_api import Amount

#: What a gateway reports as the declaration of a local table.
LOCAL: Final = "local"


class State(Enum):
    AS_DECLARED = "shared or local, as a declaration, an answer or the forming has said"
    KEPT = "declared as shared, and kept local until both gateways declare it alike"
    SAFE = "kept local so far, and to be shared now"
    DISPUTED = "kept local until an operator says whose data counts"
    UNDECIDED = "local only by a guess, which does no harm at present"
    LEFT_BEHIND = "local only by a guess, and a failover would leave rows behind"
    UNMEASURED = "both gateways' data must be measured first"


class Side(NamedTuple):
    """What one gateway says of it.

    :param declared: a digest of what it is to share, :data:`LOCAL`, or "" if nothing declares it.
    :param keeps: it does not publish all of that.
    :param is_new: it keeps a whole table that has appeared with its declaration, and so was never local before.
    :param is_unserved: it is passive, and has not served since that table appeared.
    """

    declared: str
    keeps: bool = False
    is_new: bool = False
    exists: bool = True
    is_unserved: bool = False


class Facts(NamedTuple):
    """What the pair knows of it without reading its data.

    :param is_open: it has stopped being shared, or it is new and has had rows for a while. Nobody has answered.
    :param is_led: an operator has said in advance that the active gateway's data counts.
    :param was_lacked: the passive gateway has lacked the table, and has not served since.
    :param is_matched: only a pattern declares the table, and both releases have that.
    """

    active: Side
    passive: Side
    is_same_release: bool = True
    is_open: bool = False
    is_led: bool = False
    was_lacked: bool = False
    is_matched: bool = False


def find_state(facts: Facts, amounts: Sequence[Amount] = ()) -> State:
    """Return the state. If that is ``UNMEASURED``, call this again with the active and the passive gateway's data."""
    active, passive = facts.active, facts.passive
    if not active.keeps and not passive.keeps:
        if not facts.is_open or active.declared or passive.declared:
            return State.AS_DECLARED
        if not facts.is_same_release:  # a question would stop the upgrade, or the way back, halfway
            return State.UNDECIDED
        if not amounts:
            return State.UNMEASURED
        return State.UNDECIDED if Amount.equals(*amounts) else State.LEFT_BEHIND

    # A pattern may cover a table that the passive gateway has yet to create.
    will_agree = (facts.is_same_release or facts.is_matched) and active.keeps and not passive.exists
    is_agreed = active.declared == passive.declared or will_agree
    if facts.is_led:
        return State.SAFE if is_agreed else State.KEPT
    if is_agreed and (passive.is_unserved or ((active.is_new or facts.was_lacked) and not passive.keeps)):
        return State.SAFE  # the passive gateway has only what its own migration or app has put there
    if not is_agreed and not active.keeps:
        return State.KEPT  # what only the passive gateway declares is not served yet
    if not amounts:
        return State.UNMEASURED
    if amounts[1].is_nothing or Amount.equals(*amounts):
        return State.SAFE if is_agreed else State.KEPT
    return State.DISPUTED
