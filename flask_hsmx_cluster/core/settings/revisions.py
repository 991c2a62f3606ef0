"""Settings revisions: how two gateways converge on the same settings, even after a disconnection.

Pure logic. A gateway's :class:`RevisionState` is what it keeps on disk; each function returns the next state, to be
stored in one transaction before anything depends on them. So a crash between any two steps leaves a state from
which the next exchange goes on.

*Two phases.* The author prepares on both gateways, applies at home, then tells the other to apply. Nobody
applies what its author has not: a prepared revision found after a crash of the author can be dropped.

*Absence.* With the peer absent the revision applies at home and is pending; :func:`merge` brings it
over later. Edits of both since their last common revision are a conflict: the active gateway's stays in force on
both, the other's is kept beside it until an operator chooses (:func:`draft_revision` with ``overrules``).
"""

import hashlib
import hmac
import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum
from functools import cached_property
from typing import Annotated

from ...errors import ClusterError
from ..i18n.sentence import Sentence
from ..values import REQUIRED, Constraint, Text, between, read
from .json_form import RevisionJson, RevisionOfferJson
from .keys import Key
from .model import Settings
from .model import from_dict as settings_from_dict
from .model import to_dict as settings_to_dict

#: Highest revision number or key number. The number must fit into four bytes of a heartbeat.
MAX_NUMBER = 2**31 - 1
#: Number of ancestor digests that are stored. A gateway that has missed more revisions than this reports a conflict.
MAX_LINEAGE = 64

_Digest = Annotated[str, Constraint(lambda text: len(text) in (0, 64), "a digest")]
_SIGNING_LABEL = b"hsmx-cluster settings revision 1\0"


class RevisionRefused(ClusterError):
    """A revision was refused: it conflicts with this gateway's revisions, or its signature is invalid.

    :param reason: ``busy``, ``diverged``, ``conflict``, ``unknown``, ``signature`` or ``malformed``.
    """

    code = "revision"

    def __init__(self, reason: str, message: str, remedy: str = "") -> None:
        super().__init__(message, remedy)
        self.reason = reason


@dataclass(frozen=True)
class Revision:
    """One signed revision of the settings.

    :param number: the parent's number plus one, so that a later edit always has a higher number.
    :param parent: digest of the revision that it was edited from; empty for the first.
    :param merged: digest of the losing revision if this revision resolved a conflict; otherwise empty.
    :param author: id of the node on which it was entered.
    :param changed_at: wall time of the edit, ISO 8601, for display only.
    :param key_id: id of the cluster key that signed the revision.
    """

    number: Annotated[int, between(0, MAX_NUMBER)]
    parent: _Digest
    merged: _Digest
    author: Text
    author_name: Text
    changed_at: Text
    settings: Annotated[Settings, settings_from_dict]
    key_id: Annotated[int, between(0, MAX_NUMBER), REQUIRED] = 0
    signature: Annotated[bytes, REQUIRED] = b""

    @cached_property
    def digest(self) -> str:
        """SHA-256 of everything but the signature, 64 hex digits."""
        body = {name: value for name, value in self.to_dict().items() if name not in ("key_id", "signature")}
        return hashlib.sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()

    def signed(self, key: Key) -> Revision:
        """Return the revision with a signature by a cluster key."""
        signed = replace(self, key_id=key.key_id, signature=_compute_signature(key, self.digest))
        vars(signed)["digest"] = self.digest  # reuse the cached digest, which does not cover the signature
        return signed

    def verify(self, keys: Sequence[Key]) -> None:
        """Raise :class:`RevisionRefused` unless the revision is signed with one of the cluster's keys."""
        for key in keys:
            if key.key_id == self.key_id and hmac.compare_digest(self.signature, _compute_signature(key, self.digest)):
                return
        raise RevisionRefused("signature", Sentence("The settings are not signed with this cluster's key."))

    def to_dict(self) -> RevisionJson:
        """Return the revision as a dict, for messages to the peer."""
        return {
            "number": self.number,
            "parent": self.parent,
            "merged": self.merged,
            "author": self.author,
            "author_name": self.author_name,
            "changed_at": self.changed_at,
            "settings": settings_to_dict(self.settings),
            "key_id": self.key_id,
            "signature": self.signature.hex(),
        }

    @classmethod
    def from_dict(cls, data: object) -> Revision:
        """Return a revision from its dict form; anything malformed raises a typed error."""
        try:
            return read(cls, data)
        except ValueError:
            raise RevisionRefused("malformed", Sentence("The settings revision cannot be read.")) from None


@dataclass(frozen=True)
class RevisionState:
    """One gateway's current revisions.

    :param applied: the revision in force.
    :param lineage: digests of the applied revision's ancestors, newest first, at most :data:`MAX_LINEAGE`.
    :param prepared: the accepted revision that waits for its author's request to apply it.
    :param conflict: a revision that conflicts with the applied revision. It is shown until an operator chooses between
        the two.
    :param peer_digest: digest of the revision that the peer has confirmed; empty if unknown.
    :param there: the peer's revision, if it differs from this gateway's. Its link addresses are used to reach the peer.
    """

    applied: Revision
    lineage: tuple[str, ...] = ()
    prepared: Revision | None = None
    conflict: Revision | None = None
    peer_digest: str = ""
    there: Revision | None = None

    @property
    def pending(self) -> bool:
        """Whether the peer has yet to confirm the revision in force."""
        return self.peer_digest != self.applied.digest

    def knows(self, digest: str) -> bool:
        """Whether a revision is the one in force or one of its ancestors."""
        return digest == self.applied.digest or digest in self.lineage


@dataclass(frozen=True)
class RevisionOffer:
    """The revisions that a gateway sends to its peer."""

    applied: Revision
    lineage: tuple[str, ...]
    conflict: Revision | None

    def to_dict(self) -> RevisionOfferJson:
        return {
            "applied": self.applied.to_dict(),
            "lineage": list(self.lineage),
            "conflict": self.conflict.to_dict() if self.conflict else None,
        }

    @classmethod
    def from_dict(cls, data: RevisionOfferJson, keys: Sequence[Key], known: Revision | None = None) -> RevisionOffer:
        """Parse the peer's revisions and verify their signatures, or raise :class:`RevisionRefused`.

        :param known: an already parsed revision, which is reused if the offer contains it. Parsing a thousand aliases
            again would delay this process's heartbeats.
        """
        try:
            lineage = read(tuple[_Digest, ...], data["lineage"])
            same = known is not None and known.to_dict() == data["applied"]
            applied = known if known is not None and same else Revision.from_dict(data["applied"])
            conflict = Revision.from_dict(data["conflict"]) if data["conflict"] is not None else None
        except KeyError, TypeError, ValueError:
            raise RevisionRefused("malformed", Sentence("The other gateway's revisions cannot be read.")) from None
        if len(lineage) > MAX_LINEAGE or "" in lineage:
            raise RevisionRefused("malformed", Sentence("The other gateway's revision history is invalid."))
        applied.verify(keys)
        if conflict:
            conflict.verify(keys)
        return cls(applied, lineage, conflict)


class RevisionMergeOutcome(Enum):
    """The outcome of merging the peer's settings revisions with this gateway's revisions."""

    SAME = "same"
    """Both have the same revision in force."""
    ADOPTED = "adopted"
    """The peer's is a later one: it is in force here now."""
    AHEAD = "ahead"
    """Ours is a later one: the peer will adopt it."""
    KEPT = "kept"
    """Both were edited: ours stays in force, theirs is kept beside it."""
    YIELDED = "yielded"
    """Both were edited: the active gateway's is in force here now, ours is kept beside it."""


def build_revision_offer(revision_state: RevisionState) -> RevisionOffer:
    """Return the revisions that this gateway sends to its peer for synchronisation."""
    return RevisionOffer(revision_state.applied, revision_state.lineage, revision_state.conflict)


def draft_revision(
    revision_state: RevisionState | None,
    settings: Settings,
    author: str,
    author_name: str,
    changed_at: str,
    key: Key,
    overrules: Revision | None = None,
) -> Revision:
    """Return a new signed revision whose parent is the applied revision.

    :param overrules: the conflicting revision, if the new revision resolves a conflict.
    """
    number = 0
    if revision_state is not None:
        number = max(revision_state.applied.number, overrules.number if overrules else 0)
    return Revision(
        number=number + 1,
        parent=revision_state.applied.digest if revision_state else "",
        merged=overrules.digest if overrules else "",
        author=author,
        author_name=author_name,
        changed_at=changed_at,
        settings=settings,
    ).signed(key)


def prepare(revision_state: RevisionState, revision: Revision) -> RevisionState:
    """Store a revision as the next to be applied. This is the first phase of the two-phase commit.

    The call is idempotent. A later revision replaces a prepared revision of the same author.

    :raises RevisionRefused: another author's revision is prepared (``busy``), the revision is not based on the applied
        revision (``diverged``), or the revision leaves a conflict unresolved (``conflict``).
    """
    if revision_state.applied == revision or revision_state.prepared == revision:
        return revision_state
    if revision_state.prepared is not None and revision_state.prepared.author != revision.author:
        raise RevisionRefused(
            "busy",
            Sentence("The settings are being changed on the other gateway right now."),
            Sentence("Reload the settings, and repeat the change."),
        )
    parents = {revision.parent, revision.merged}
    if revision_state.applied.digest not in parents:
        raise RevisionRefused(
            "diverged",
            Sentence("The settings were changed on the other gateway meanwhile."),
            Sentence("Reload the settings, and repeat the change."),
        )
    if revision_state.conflict is not None and revision_state.conflict.digest not in parents:
        raise RevisionRefused(
            "conflict",
            Sentence("Both gateways were edited, and their settings conflict."),
            Sentence("First choose which settings to keep."),
        )
    return replace(revision_state, prepared=revision)


def apply(revision_state: RevisionState, digest: str) -> RevisionState:
    """Apply the prepared revision. The call is idempotent.

    :raises RevisionRefused: the given revision has not been prepared (``unknown``).
    """
    if revision_state.applied.digest == digest:
        return revision_state
    revision = revision_state.prepared
    if revision is None or revision.digest != digest:
        raise RevisionRefused("unknown", Sentence("The other gateway has not prepared this settings revision."))
    parents = [parent for parent in (revision.parent, revision.merged) if parent]
    lineage = (*parents, *(older for older in revision_state.lineage if older not in parents))
    peer_revision = _find_revision_by_digest(revision_state.peer_digest, revision_state.applied, revision_state.there)
    return RevisionState(revision, lineage[:MAX_LINEAGE], peer_digest=revision_state.peer_digest, there=peer_revision)


def abort(revision_state: RevisionState, digest: str) -> RevisionState:
    """Drop the prepared revision if it has the given digest."""
    if revision_state.prepared is not None and revision_state.prepared.digest == digest:
        return replace(revision_state, prepared=None)
    return revision_state


def drop_prepared_revision(revision_state: RevisionState, author: str = "") -> RevisionState:
    """Drop the prepared revision. If ``author`` is given, drop it only if that node prepared it.

    This is always safe. If the author has already applied the revision, the next :func:`merge` fetches it again.
    """
    if revision_state.prepared is not None and author in ("", revision_state.prepared.author):
        return replace(revision_state, prepared=None)
    return revision_state


def record_peer_revision(revision_state: RevisionState, digest: str) -> RevisionState:
    """Record the peer's applied revision."""
    if revision_state.peer_digest == digest:
        return revision_state
    return replace(
        revision_state,
        peer_digest=digest,
        there=_find_revision_by_digest(digest, revision_state.there, revision_state.conflict),
    )


def merge(
    revision_state: RevisionState, peer_offer: RevisionOffer, leading: bool | None
) -> tuple[RevisionState, RevisionMergeOutcome]:
    """Merge the peer's revisions into this gateway's. Return the new state and the outcome.

    :param leading: True if this gateway is active, False if the peer is active, None if the roles are unclear. With
        None, each gateway keeps its own revision and both show the conflict.
    """
    same = peer_offer.applied.digest == revision_state.applied.digest
    revision_state = replace(
        revision_state, peer_digest=peer_offer.applied.digest, there=None if same else peer_offer.applied
    )
    if same:
        return replace(
            revision_state, conflict=_find_unresolved_conflict(revision_state, peer_offer)
        ), RevisionMergeOutcome.SAME
    if revision_state.applied.digest in peer_offer.lineage:
        adopted = replace(_adopt_peer_revision(revision_state, peer_offer), conflict=revision_state.conflict)
        return replace(adopted, conflict=_find_unresolved_conflict(adopted, peer_offer)), RevisionMergeOutcome.ADOPTED
    if peer_offer.applied.digest in revision_state.lineage:
        return revision_state, RevisionMergeOutcome.AHEAD
    if leading is False:
        return replace(
            _adopt_peer_revision(revision_state, peer_offer), conflict=revision_state.applied
        ), RevisionMergeOutcome.YIELDED
    return replace(revision_state, prepared=None, conflict=peer_offer.applied), RevisionMergeOutcome.KEPT


def _adopt_peer_revision(revision_state: RevisionState, peer_offer: RevisionOffer) -> RevisionState:
    return RevisionState(peer_offer.applied, peer_offer.lineage, peer_digest=revision_state.peer_digest)


def _find_revision_by_digest(digest: str, *known: Revision | None) -> Revision | None:
    return next((revision for revision in known if revision is not None and revision.digest == digest), None)


def _find_unresolved_conflict(revision_state: RevisionState, peer_offer: RevisionOffer) -> Revision | None:
    """Return the newest unresolved conflicting revision that either gateway knows, or None."""
    known = (revision_state.conflict, peer_offer.conflict)
    unresolved = [revision for revision in known if revision is not None and not revision_state.knows(revision.digest)]
    return max(unresolved, key=lambda revision: (revision.number, revision.digest), default=None)


def choose_conflict_settings(revision_state: RevisionState, keep: str, node_id: str) -> Settings:
    """Return the settings that the operator has chosen to resolve a conflict.

    :param keep: ``mine`` for what was entered on this gateway, ``theirs`` for what was entered on the other.
    :raises RevisionRefused: there is no conflict (``conflict``).
    """
    if revision_state.conflict is None:
        raise RevisionRefused("conflict", Sentence("There is nothing to choose: both gateways have the same settings."))
    return (
        revision_state.conflict
        if is_conflicting_revision_local(revision_state, node_id) == (keep == "mine")
        else revision_state.applied
    ).settings


def is_conflicting_revision_local(revision_state: RevisionState, node_id: str) -> bool:
    """Whether the conflicting revision was entered on this gateway. False if both revisions have the same author."""
    return (
        revision_state.conflict is not None
        and revision_state.conflict.author == node_id != revision_state.applied.author
    )


def _compute_signature(key: Key, digest: str) -> bytes:
    return hmac.digest(key.secret, _SIGNING_LABEL + digest.encode(), "sha256")
