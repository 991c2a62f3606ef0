"""Decides a gateway's part in an upgrade from three releases: its former one, the installed one, and the peer's.

Pure logic. The *first* gateway is the one that starts a release which the other lacks. Only that one takes over.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from .api import Running
from .release import NewlyShared, Release, list_newly_shared


@dataclass(frozen=True)
class Plan:
    """A gateway's part.

    :param in_question: the data of which the operator must say that it is here, before the release starts.
    :param takes_over: whether it takes over when it is ready.
    :param repairs: whether it fetches newly shared columns and rows, which are not copied by themselves.
    :param is_second: whether the peer runs this release already, as far as anything tells.
    :param changes: whether anything tells the release from the former one.
    """

    in_question: list[NewlyShared]
    takes_over: bool
    repairs: bool
    is_second: bool
    changes: bool


def make_plan(former: Release, installed: Release, peer: Release, is_active: bool) -> Plan:
    """Return the part of a gateway that has a peer."""
    new_here = list_newly_shared(former, installed)
    # If the release was started by hand, nothing tells whether it has moved a directory. The operator is asked then.
    is_started = former.versions == installed.versions != peer.versions
    new_there = list_newly_shared(peer if is_started else peer.with_paths_of(installed, former), installed)
    is_second = peer.versions == installed.versions and not new_there
    # An active gateway is the source of the copy, even if the spare has started the release at a reboot.
    in_question = [] if is_second and not is_active else list(dict.fromkeys((*new_here, *new_there)))
    versions = zip(installed.versions, former.versions, peer.versions, strict=True)
    is_new = any(now not in (before, peers) for now, before, peers in versions)
    return Plan(
        in_question,
        takes_over=not is_active and (is_new or bool(in_question)),
        repairs=not is_active and is_second and bool(new_here),
        is_second=is_second,
        changes=installed.versions != former.versions or bool(new_here),
    )


def infer_peer(versions: tuple[str, str], former: Release, installed: Release) -> Release | None:
    """Return the release of a peer of which only the versions are known. Return None if they don't tell."""
    if versions == installed.versions:
        return None if versions == former.versions else installed
    return replace(former, firmware=versions[0], extension=versions[1])


def are_alike(former: Running, own: Running, peer: Running) -> bool:
    """Return whether nothing tells the two gateways apart, so that no upgrade is under way."""
    ours, theirs = own.release, peer.release.with_paths_of(own.release, former.release)
    is_shared_alike = not list_newly_shared(ours, theirs) and not list_newly_shared(theirs, ours)
    return (ours.versions, own.revision) == (theirs.versions, peer.revision) and is_shared_alike


def is_peer_sharing_more(own: Release, peer: Release) -> bool:
    """Return whether the spare has started a release that shares more, for example at a reboot."""
    return bool(list_newly_shared(own, peer.with_paths_of(own, own)))


def is_stranded(former: Running, own: Running, peer: Running) -> bool:
    """Return whether this passive gateway was migrated first, and has not taken over."""
    is_known = None not in (former.revision, own.revision)
    return is_known and own.revision != former.revision == peer.revision
