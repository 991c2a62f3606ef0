"""Settings revisions: how two gateways converge on the same settings, even after a disconnection.

Pure logic. A gateway's :class:`Heads` are what it keeps on disk; each function returns the next heads, to be
stored in one transaction before anything depends on them. So a crash between any two steps leaves a state from
which the next exchange goes on.

*Two phases.* The author prepares on both gateways, applies at home, then tells the other to apply. Nobody
applies what its author has not: a prepared revision found after a crash of the author can be dropped.

*Absence.* With the peer absent the revision applies at home and is pending; :func:`merge` brings it
over later. Edits of both since their last common revision are a conflict: the active gateway's stays in force on
both, the other's is kept beside it until an operator chooses (:func:`draft` with ``overrules``).
"""

from __future__ import annotations

import hashlib
import hmac
import json
from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from enum import Enum
from functools import cached_property
from typing import Annotated, Any

from ..errors import ClusterError
from ..heartbeat.topology import Key
from ..sentence import Sentence
from ..values import REQUIRED, Constraint, Json, Text, between, read
from .model import Settings
from .model import from_dict as settings_from_dict
from .model import to_dict as settings_to_dict

#: Highest number of a revision, and of a key: a heartbeat has four bytes for it.
MAX_NUMBER = 2**31 - 1
#: Number of stored ancestors. A gateway that missed more revisions reports a conflict, and loses nothing.
MAX_LINEAGE = 64

_Digest = Annotated[str, Constraint(lambda text: len(text) in (0, 64), "a digest")]
_SIGNING_LABEL = b"hsmx-cluster settings revision 1\0"


class RevisionRefused(ClusterError):
    """A revision does not fit this gateway's, or its signature is not the cluster's.

    :param reason: ``busy``, ``diverged``, ``conflict``, ``unknown``, ``signature`` or ``malformed``.
    """

    code = "revision"

    def __init__(self, reason: str, message: str, remedy: str = "") -> None:
        super().__init__(message, remedy)
        self.reason = reason


@dataclass(frozen=True)
class Revision:
    """One signed revision of the settings.

    :param number: one more than its parent's, so that a later edit always has the higher one.
    :param parent: digest of the revision that it was edited from; empty for the first.
    :param merged: digest of the revision that it overrules, where it ended a conflict; else empty.
    :param author: id of the node on which it was entered.
    :param changed_at: wall time of the edit, ISO 8601, for people only.
    :param key_id: cluster key of the signature.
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
        signed = replace(self, key_id=key.key_id, signature=_signature(key, self.digest))
        vars(signed)["digest"] = self.digest  # keeps the cached value: the signature is not part of it
        return signed

    def verify(self, keys: Sequence[Key]) -> None:
        """Raise :class:`RevisionRefused` unless one of the cluster's keys signed it."""
        for key in keys:
            if key.key_id == self.key_id and hmac.compare_digest(self.signature, _signature(key, self.digest)):
                return
        raise RevisionRefused("signature", Sentence("The settings are not signed with this cluster's key."))

    def to_dict(self) -> Json:
        """Return the form that travels in sealed messages."""
        data = {field.name: getattr(self, field.name) for field in fields(self)}
        return {**data, "settings": settings_to_dict(self.settings), "signature": self.signature.hex()}

    @classmethod
    def from_dict(cls, data: Any) -> Revision:
        """Return a revision from its dict form; anything malformed raises a typed error."""
        try:
            return read(cls, data)
        except ValueError:
            raise RevisionRefused("malformed", Sentence("The settings revision cannot be read.")) from None


@dataclass(frozen=True)
class Heads:
    """One gateway's current revisions.

    :param applied: the revision in force.
    :param lineage: digests of its ancestors, newest first, at most :data:`MAX_LINEAGE`.
    :param prepared: accepted, to be applied when its author says so.
    :param conflict: the revision that contradicts the one in force; shown until an operator chooses.
    :param peer_digest: digest of the revision that the peer has confirmed; empty if unknown.
    :param there: that revision, if it differs from ours. The peer is reachable over its links.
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
class Offer:
    """The revisions that a gateway sends to its peer."""

    applied: Revision
    lineage: tuple[str, ...]
    conflict: Revision | None

    def to_dict(self) -> Json:
        return {
            "applied": self.applied.to_dict(),
            "lineage": list(self.lineage),
            "conflict": self.conflict.to_dict() if self.conflict else None,
        }

    @classmethod
    def from_dict(cls, data: Any, keys: Sequence[Key], known: Revision | None = None) -> Offer:
        """Return an offer from its dict form with its signatures verified; else raise :class:`RevisionRefused`.

        :param known: a revision that need not be parsed again. Most offers contain it, and parsing a thousand aliases
            delays this process's heartbeats.
        """
        try:
            lineage = read(tuple[_Digest, ...], data["lineage"])
            same = known is not None and known.to_dict() == data["applied"]
            applied = known if known is not None and same else Revision.from_dict(data["applied"])
            conflict = Revision.from_dict(data["conflict"]) if data["conflict"] is not None else None
        except (KeyError, TypeError, ValueError):
            raise RevisionRefused("malformed", Sentence("The other gateway's revisions cannot be read.")) from None
        if len(lineage) > MAX_LINEAGE or "" in lineage:
            raise RevisionRefused("malformed", Sentence("The other gateway's revision history is invalid."))
        applied.verify(keys)
        if conflict:
            conflict.verify(keys)
        return cls(applied, lineage, conflict)


class OfferVerdict(Enum):
    """The outcome of :func:`merge`."""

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


def offer(heads: Heads) -> Offer:
    """Return the offer for the peer."""
    return Offer(heads.applied, heads.lineage, heads.conflict)


def draft(
    heads: Heads | None,
    settings: Settings,
    author: str,
    author_name: str,
    changed_at: str,
    key: Key,
    overrules: Revision | None = None,
) -> Revision:
    """Return a signed new revision on top of the one in force.

    :param overrules: the conflicting revision, when this one ends the conflict.
    """
    number = 0
    if heads is not None:
        number = max(heads.applied.number, overrules.number if overrules else 0)
    return Revision(
        number=number + 1,
        parent=heads.applied.digest if heads else "",
        merged=overrules.digest if overrules else "",
        author=author,
        author_name=author_name,
        changed_at=changed_at,
        settings=settings,
    ).signed(key)


def prepare(heads: Heads, revision: Revision) -> Heads:
    """Accept a revision that may be applied next. Repeating it changes nothing; an author's later one replaces
    its earlier one.

    :raises RevisionRefused: the other author has one prepared (``busy``), it was not edited from the one in force
        (``diverged``), or there is a conflict that it does not end (``conflict``).
    """
    if heads.applied == revision or heads.prepared == revision:
        return heads
    if heads.prepared is not None and heads.prepared.author != revision.author:
        raise RevisionRefused(
            "busy",
            Sentence("The settings are being changed on the other gateway right now."),
            Sentence("Reload the settings, and repeat the change."),
        )
    parents = {revision.parent, revision.merged}
    if heads.applied.digest not in parents:
        raise RevisionRefused(
            "diverged",
            Sentence("The settings were changed on the other gateway meanwhile."),
            Sentence("Reload the settings, and repeat the change."),
        )
    if heads.conflict is not None and heads.conflict.digest not in parents:
        raise RevisionRefused(
            "conflict",
            Sentence("Both gateways were edited, and their settings conflict."),
            Sentence("First choose which settings to keep."),
        )
    return replace(heads, prepared=revision)


def apply(heads: Heads, digest: str) -> Heads:
    """Put the prepared revision in force. Repeating it changes nothing.

    :raises RevisionRefused: it is not the one prepared (``unknown``).
    """
    if heads.applied.digest == digest:
        return heads
    revision = heads.prepared
    if revision is None or revision.digest != digest:
        raise RevisionRefused("unknown", Sentence("The other gateway has not prepared this settings revision."))
    parents = [parent for parent in (revision.parent, revision.merged) if parent]
    lineage = (*parents, *(older for older in heads.lineage if older not in parents))
    there = _one_of(heads.peer_digest, heads.applied, heads.there)
    return Heads(revision, lineage[:MAX_LINEAGE], peer_digest=heads.peer_digest, there=there)


def abort(heads: Heads, digest: str) -> Heads:
    """Drop the prepared revision, if it is this one."""
    if heads.prepared is not None and heads.prepared.digest == digest:
        return replace(heads, prepared=None)
    return heads


def drop_prepared(heads: Heads, author: str = "") -> Heads:
    """Drop the prepared revision; with ``author``, only if that node prepared it.

    Safe at any time: its author applies first, so if it is in force anywhere, :func:`merge` will bring it.
    """
    if heads.prepared is not None and author in ("", heads.prepared.author):
        return replace(heads, prepared=None)
    return heads


def confirmed(heads: Heads, digest: str) -> Heads:
    """Record the peer's applied revision."""
    if heads.peer_digest == digest:
        return heads
    return replace(heads, peer_digest=digest, there=_one_of(digest, heads.there, heads.conflict))


def merge(heads: Heads, theirs: Offer, leading: bool | None) -> tuple[Heads, OfferVerdict]:
    """Bring this gateway's heads together with the other's.

    :param leading: True if this gateway is the active one, False if the other is, None if that is not clear: then
        each keeps its own in force and both show the conflict.
    """
    same = theirs.applied.digest == heads.applied.digest
    heads = replace(heads, peer_digest=theirs.applied.digest, there=None if same else theirs.applied)
    if same:
        return replace(heads, conflict=_open_conflict(heads, theirs)), OfferVerdict.SAME
    if heads.applied.digest in theirs.lineage:
        adopted = replace(_adopt(heads, theirs), conflict=heads.conflict)
        return replace(adopted, conflict=_open_conflict(adopted, theirs)), OfferVerdict.ADOPTED
    if theirs.applied.digest in heads.lineage:
        return heads, OfferVerdict.AHEAD
    if leading is False:
        return replace(_adopt(heads, theirs), conflict=heads.applied), OfferVerdict.YIELDED
    return replace(heads, prepared=None, conflict=theirs.applied), OfferVerdict.KEPT


def _adopt(heads: Heads, theirs: Offer) -> Heads:
    return Heads(theirs.applied, theirs.lineage, peer_digest=heads.peer_digest)


def _one_of(digest: str, *known: Revision | None) -> Revision | None:
    return next((revision for revision in known if revision is not None and revision.digest == digest), None)


def _open_conflict(heads: Heads, theirs: Offer) -> Revision | None:
    """Return the conflicting revision that both gateways show from now on; none if the one in force ended it.

    One gateway may know only an earlier edit. The later edit descends from it, and replaces it.
    """
    known = (heads.conflict, theirs.conflict)
    still = [revision for revision in known if revision is not None and not heads.knows(revision.digest)]
    return max(still, key=lambda revision: (revision.number, revision.digest), default=None)


def chosen(heads: Heads, keep: str, node_id: str) -> Settings:
    """Return the settings to keep.

    :param keep: ``mine`` for what was entered on this gateway, ``theirs`` for what was entered on the other.
    :raises RevisionRefused: there is no conflict (``conflict``).
    """
    if heads.conflict is None:
        raise RevisionRefused("conflict", Sentence("There is nothing to choose: both gateways have the same settings."))
    return (heads.conflict if conflict_is_mine(heads, node_id) == (keep == "mine") else heads.applied).settings


def conflict_is_mine(heads: Heads, node_id: str) -> bool:
    """Whether ``mine`` means the conflicting revision. False if both revisions have the same author."""
    return heads.conflict is not None and heads.conflict.author == node_id != heads.applied.author


def _signature(key: Key, digest: str) -> bytes:
    return hmac.digest(key.secret, _SIGNING_LABEL + digest.encode(), "sha256")
