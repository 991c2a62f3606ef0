"""The order and progress of a rolling renewal. Pure logic.

Only the start is stored. Progress is derived from the gateways' current state, so days, restarts and failovers may lie
between two steps, and no step needs a confirmation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any, Literal, get_args

from ..errors import Finding
from ..sentence import Sentence
from ..values import REQUIRED, Json, Text, between, matches, printable, read, write
from .certificate import Certificate, Names, Timestamp

Kind = Literal["certificate", "firmware", "extension"]
KINDS: tuple[Kind, ...] = get_args(Kind)
StepKey = Literal["install", "reboot", "seen", "failover"]
State = Literal["done", "now", "next"]
#: Maximum length of a text in a gateway's report.
MAX_TEXT = 128
#: Maximum lead of the peer's renewal number. A larger one is bogus, and could exhaust the counter.
MAX_AHEAD = 1000


@dataclass(frozen=True)
class GatewayFacts:
    """A gateway's current state.

    :param boot: id of its boot: another one after each restart of the machine.
    :param https: whether its HTTPS address is configured.
    :param certificate: what that port showed last in this boot, or None.
    :param problem: why nothing was seen; may be empty.
    :param protocol_least: the oldest protocol that it still understands.
    """

    node_id: Text
    name: Text
    boot: Text
    https: bool
    certificate: Certificate | None
    problem: Annotated[str, printable(MAX_TEXT)]
    firmware: Text
    version: Text
    protocol: Annotated[int, between(0, 65535)]
    protocol_least: Annotated[int, between(0, 65535)]

    def as_dict(self) -> Json:
        return dict(write(self))

    @classmethod
    def from_dict(cls, data: Any) -> GatewayFacts:
        return read(cls, data)


@dataclass(frozen=True)
class Before:
    """A gateway's state at the start of a renewal.

    :param fingerprint: empty: no certificate was seen then.
    :param not_after: s since 1970; 0 without a certificate.
    """

    node_id: Text
    name: Text
    boot: Text
    fingerprint: Annotated[str, matches("([0-9a-f]{64})?")]
    names: Names
    not_after: Timestamp
    firmware: Text
    version: Text

    @classmethod
    def of(cls, facts: GatewayFacts) -> Before:
        seen = facts.certificate
        return cls(
            facts.node_id,
            facts.name,
            facts.boot,
            seen.fingerprint if seen else "",
            seen.names if seen else (),
            seen.not_after if seen else 0,
            facts.firmware,
            facts.version,
        )


@dataclass(frozen=True)
class Guide:
    """A renewal that was begun.

    :param number: each later one has a higher number.
    :param began_at: wall time, ISO.
    :param by: name of the gateway on which it was begun.
    :param before: both gateways; first the one that was passive then.
    :param ended_at: wall time, ISO; empty: it is under way.
    """

    number: Annotated[int, between(1, 2**31 - 1)]
    kind: Kind
    began_at: Text
    by: Text
    before: tuple[Before, Before]
    ended_at: Annotated[Text, REQUIRED] = ""

    def is_newer_than(self, other: Guide | None) -> bool:
        """Return whether this renewal supersedes another. Equal ones do not supersede each other."""
        if self.number - (other.number if other else 0) > MAX_AHEAD:
            return False
        return other is None or self._rank() > other._rank()

    def _rank(self) -> tuple[Any, ...]:
        return self.number, bool(self.ended_at), self.began_at, self.by, self.ended_at

    def ended(self, at: str) -> Guide:
        return replace(self, ended_at=at)

    def as_dict(self) -> Json:
        return dict(write(self))

    @classmethod
    def from_dict(cls, data: Any) -> Guide:
        """Return it from its dict form.

        :raises ValueError: it is malformed.
        """
        guide = read(cls, data)
        if guide.before[0].node_id == guide.before[1].node_id:
            raise ValueError("one gateway twice")
        if any(not gateway.fingerprint and (gateway.names or gateway.not_after) for gateway in guide.before):
            raise ValueError("a certificate without a fingerprint")
        return guide


@dataclass(frozen=True)
class GuideStep:
    """One thing to do.

    :param node_id: on which gateway; for ``failover`` the one that becomes active.
    :param note: why it is not done yet, if that is known: ``same`` (restarted, but nothing is new), ``unseen`` (no
        certificate is shown), ``expired`` or ``not_yet`` (the new one is not good).
    """

    key: StepKey
    node_id: str
    state: State
    note: str = ""


@dataclass(frozen=True)
class GuideProgress:
    """The progress of a renewal.

    :param first: id of the gateway that goes first.
    :param renewed: ids of the renewed gateways.
    """

    first: str
    steps: tuple[GuideStep, ...]
    renewed: frozenset[str]

    @property
    def finished(self) -> bool:
        return len(self.renewed) == 2

    @property
    def fails_over_now(self) -> bool:
        return any(step.key == "failover" and step.state == "now" for step in self.steps)


def progress(guide: Guide, facts: Mapping[str, GatewayFacts], active: str | None, now: float) -> GuideProgress:
    """Return the progress of a renewal.

    Work is always done on the passive gateway, so a failover changes the order. The second gateway's turn begins when
    the renewed gateway is active.

    :param facts: by node id; those of a gateway that is not heard are the last known, or missing.
    :param active: id of the active gateway; None: not known.
    :param now: s since 1970.
    """
    begun = {gateway.node_id: gateway for gateway in guide.before}
    renewed = frozenset(node for node, start in begun.items() if _is_renewed(guide.kind, start, facts.get(node), now))
    first, second = (gateway.node_id for gateway in guide.before)
    if (len(renewed) == 1 and second in renewed) or (not renewed and active == first):
        first, second = second, first
    moved = len(renewed) == 2 or (first in renewed and active == first)
    steps = (
        *_on(guide.kind, begun[first], facts.get(first), True, now),
        GuideStep("failover", first, "done" if moved else "now" if first in renewed else "next"),
        *_on(guide.kind, begun[second], facts.get(second), moved, now),
    )
    return GuideProgress(first, steps, renewed)


def _on(kind: Kind, before: Before, facts: GatewayFacts | None, turn: bool, now: float) -> Iterator[GuideStep]:
    """Yield the steps on one gateway.

    An installation is detected only when it takes effect, after the reboot.

    :param turn: whether it is this one's turn.
    """
    node = before.node_id
    waits = _state(turn)
    restarted = _has_restarted(kind, before, facts)
    new = _has_changed(kind, before, facts)
    done = _is_renewed(kind, before, facts, now)
    note = _note(kind, facts, new, now) if turn and restarted and not done else ""
    through = restarted and note != "same"
    yield GuideStep("install", node, "done" if new else waits, "same" if note == "same" else "")
    if kind != "extension":
        yield GuideStep("reboot", node, "done" if through else waits)
    yield GuideStep("seen", node, "done" if done else _state(turn and through), "" if note == "same" else note)


def _state(now: bool) -> State:
    return "now" if now else "next"


def _note(kind: Kind, facts: GatewayFacts | None, new: bool, now: float) -> str:
    """Return why a gateway that was restarted is not renewed yet."""
    if kind == "extension" or facts is None:
        return ""
    if kind == "certificate" and facts.certificate is None:
        return "unseen"
    if not new:
        return "same"
    validity = facts.certificate.validity(now) if facts.certificate else ""
    return "" if validity == "valid" else validity


def _has_restarted(kind: Kind, before: Before, facts: GatewayFacts | None) -> bool:
    return facts is not None and (kind == "extension" or facts.boot != before.boot)


def _has_changed(kind: Kind, before: Before, facts: GatewayFacts | None) -> bool:
    if facts is None:
        return False
    if kind == "certificate":
        return facts.certificate is not None and facts.certificate.fingerprint != before.fingerprint
    return facts.firmware != before.firmware if kind == "firmware" else facts.version != before.version


def _is_renewed(kind: Kind, before: Before, facts: GatewayFacts | None, now: float) -> bool:
    if facts is None or not _has_restarted(kind, before, facts) or not _has_changed(kind, before, facts):
        return False
    return kind != "certificate" or (facts.certificate is not None and facts.certificate.validity(now) == "valid")


def checks(
    kind: Kind, target: GatewayFacts | None, other: GatewayFacts, before: Sequence[Before], now: float
) -> Iterator[Finding]:
    """Yield objections to a failover now. A blocking finding forbids it.

    :param target: the gateway that would become active; None: nothing is known of it.
    :param other: the one that is active.
    :param before: both at the start.
    :param now: s since 1970.
    """
    if target is None:
        yield Finding(
            "renewal_unknown",
            Sentence("The other gateway's status is unknown."),
            Sentence("Check that it is running and reachable."),
        )
    elif kind == "certificate":
        yield from _check_certificate(target, before, now)
    else:
        yield from _check_versions(target, other)


def _check_certificate(target: GatewayFacts, before: Sequence[Before], now: float) -> Iterator[Finding]:
    name = target.name
    seen = target.certificate
    if not target.https:
        yield Finding(
            "renewal_unstated",
            Sentence("The certificate of %(name)s is unknown: its HTTPS port is not configured.", name=name),
            Sentence("Set HSMX_CLUSTER_HTTPS on %(name)s.", name=name),
        )
    elif seen is None:
        yield Finding(
            "renewal_unseen",
            Sentence(
                "%(name)s serves no certificate: %(problem)s.",
                name=name,
                problem=target.problem or Sentence("not checked yet"),
            ),
            Sentence(
                "Check that the web server on %(name)s is running, and that the certificate matches its key.", name=name
            ),
        )
    elif (validity := seen.validity(now)) != "valid":
        text = (
            Sentence("The certificate of %(name)s has expired.", name=name)
            if validity == "expired"
            else Sentence("The certificate of %(name)s is not valid yet.", name=name)
        )
        yield Finding(
            "renewal_invalid",
            text,
            Sentence("Install a valid certificate on %(name)s and reboot it. Also check its clock.", name=name),
        )
    else:
        former = next((gateway.names for gateway in before if gateway.node_id == target.node_id), ())
        if lost := [host for host in former if host not in seen.names]:
            names = ", ".join(lost)
            yield Finding(
                "renewal_names",
                Sentence("The certificate of %(name)s no longer covers %(names)s.", name=name, names=names),
                Sentence("If that is not intended, request a certificate with the previous names."),
                blocking=False,
            )
        if seen.severity(now) is not None:
            yield Finding(
                "renewal_soon",
                expires(name, seen.days_left(now)),
                Sentence("Check that the new certificate is installed."),
                blocking=False,
            )


def expires(name: str, days: int) -> str:
    """Return when a gateway's certificate expires."""
    if days == 0:
        return Sentence("The certificate of %(name)s expires within 24 hours.", name=name)
    if days == 1:
        return Sentence("The certificate of %(name)s expires in 1 day.", name=name)
    return Sentence("The certificate of %(name)s expires in %(days)s days.", name=name, days=days)


def _check_versions(target: GatewayFacts, other: GatewayFacts) -> Iterator[Finding]:
    common = min(target.protocol, other.protocol)
    if common < max(target.protocol_least, other.protocol_least):
        yield Finding(
            "renewal_protocol",
            Sentence(
                "The gateways' versions are incompatible: %(name)s supports protocol "
                "%(protocol_least)s to %(protocol)s, %(other)s %(other_protocol_least)s to "
                "%(other_protocol)s.",
                name=target.name,
                protocol_least=target.protocol_least,
                protocol=target.protocol,
                other=other.name,
                other_protocol_least=other.protocol_least,
                other_protocol=other.protocol,
            ),
            Sentence("Install an intermediate version first."),
        )
