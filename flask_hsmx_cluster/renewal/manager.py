"""Both gateways' certificates and the rolling renewal, in the agent.

Each gateway probes its own HTTPS port and sends the peer the result and its renewal. Both keep the newer renewal, so
either may be down for a while.
"""

from __future__ import annotations

import json
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from .. import worker
from ..agent.cluster import Cluster
from ..agent.manager import Manager
from ..agent.scheduler import Periodic
from ..agent.workers import BARE, parse_message
from ..alarms import Alarm
from ..core.health.status import provides
from ..core.rpc.dispatch import handles
from ..errors import ClusterError, Finding, RequestRefused, cause_of
from ..linux.clock import boot_time_s, machine_boot_id, wall_time
from ..peer.rpc import PeerRPC
from ..preflight.checks import MIN_PROTOCOL
from ..sentence import Sentence, restored, with_keys
from ..values import Json
from ..version import PROTOCOL, __version__
from . import api
from . import guide as guides
from .certificate import Certificate
from .guide import Before, GatewayFacts, Guide, GuideProgress, Kind, progress
from .store import RenewalStore

TITLES: dict[Kind, str] = {
    "certificate": Sentence("Certificate renewal"),
    "firmware": Sentence("Firmware upgrade"),
    "extension": Sentence("Extension upgrade"),
}
#: Key prefixes of replication alarms about tables. They are shown during an upgrade.
_OF_TABLES = ("schema_", "scopes_differ", "not_following", "apply_stopped", "table_", "column_")
_REMEDY = Sentence(
    "Renew it on the passive gateway first. The page Certificates and upgrades guides you through the steps."
)
JOB = "certificates"
#: The certificate probe is killed after this time, s. Its own timeout is shorter.
PROBE_TIMEOUT_S = 8.0
#: Timeout of a connection to a local port, s.
CONNECT_S = 1.0
#: The job's period: while a renewal is under way, while something is not seen, and else, s.
UNDER_WAY_INTERVAL_S = 5.0
UNSEEN_INTERVAL_S = 15.0
INTERVAL_S = 3600.0
#: A short-lived certificate is probed more often, so that its successor is seen before an alarm is due.
PROBES_PER_LIFETIME = 48
#: While a renewal is under way, the own port is looked at this often, s.
LOOK_INTERVAL_S = 15.0
#: The other gateway may look at its port before it answers, s.
ASK_TIMEOUT_S = 3.0
ASK_LOOK_TIMEOUT_S = 10.0
#: A web server that is started again shows its certificate before that, s.
UNSEEN_ALARM_S = 120.0


def fetch_certificate(where: str) -> Certificate:
    """Fetch a server's certificate in a short-lived process, because the agent loads no TLS.

    :param where: address and port.
    :raises RequestRefused: no certificate was received; the message is a clause.
    """
    host, _, port = where.rpartition(":")
    host = host.strip("[]")
    try:  # start no process for a closed port
        socket.create_connection((host, int(port)), CONNECT_S).close()
    except OSError as error:
        raise RequestRefused(
            Sentence("nothing answers on %(where)s (%(why)s)", why=cause_of(error), where=where)
        ) from None
    try:
        done = subprocess.run(
            [*BARE, *worker.command("flask_hsmx_cluster.renewal")],
            capture_output=True,
            timeout=PROBE_TIMEOUT_S,
            input=json.dumps({"host": host, "port": int(port)}).encode(),
            check=False,
            start_new_session=True,
        )
        found = parse_message(done.stdout)
        if "problem" in found:
            raise RequestRefused(str(found["problem"])[:120])
        return Certificate.from_dict(found["certificate"])
    except (OSError, ValueError, KeyError, TypeError, subprocess.SubprocessError):
        raise RequestRefused(Sentence("the certificate check failed unexpectedly")) from None


def of_data(alarms: Iterable[Alarm]) -> Iterator[Finding]:
    """Yield the replication alarms that argue against a failover during an upgrade.

    Differing scopes do not block: an upgrade may cause them and ends them, and the common tables keep replicating.
    """
    for alarm in alarms:
        key = alarm.key.removeprefix("peer_")
        if key.startswith(_OF_TABLES):
            blocking = alarm.severity == "critical" and key != "scopes_differ"
            yield Finding("renewal_tables", alarm.text, alarm.remedy, blocking=blocking)


def alarms(own: GatewayFacts, peer: GatewayFacts | None, unseen: str, now: float) -> Iterator[Alarm]:
    """Yield the alarms of both certificates.

    :param unseen: why this gateway's is not seen, if that lasts.
    :param now: s since 1970.
    """
    for key, facts in (("certificate", own), ("peer_certificate", peer)):
        seen = facts.certificate if facts else None
        if facts is not None and seen is not None and (severity := seen.severity(now)) is not None:
            yield Alarm(key, severity, _expiry(facts.name, seen, now), _REMEDY)
    if unseen:
        yield Alarm(
            "certificate_unseen",
            "warning",
            Sentence("%(name)s serves no certificate: %(problem)s.", name=own.name, problem=unseen),
            Sentence("Check that its web server is running, and that HSMX_CLUSTER_HTTPS has the right port."),
        )


def _expiry(name: str, seen: Certificate, now: float) -> str:
    if seen.validity(now) == "not_yet":
        return Sentence("The certificate of %(name)s is not valid yet. Check the gateway's clock.", name=name)
    if seen.validity(now) == "expired":
        return Sentence("The certificate of %(name)s has expired. Browsers show a warning.", name=name)
    return guides.expires(name, seen.days_left(now))


def status(
    guide: Guide | None,
    found: GuideProgress | None,
    checks: Iterable[Finding],
    facts: Mapping[str, GatewayFacts],
    ages: Mapping[str, float],
    active: str | None,
    own: str,
    now: float,
) -> Json:
    """Return the answer to the verb ``renewal``.

    :param found: how far it is; None: none is under way.
    :param ages: by node id since when the facts are as they are, boot time, s.
    """
    names = {gateway.node_id: gateway.name for gateway in facts.values()} | {
        gateway.node_id: gateway.name for gateway in (guide.before if guide else ())
    }
    begun = {gateway.node_id: gateway for gateway in guide.before} if guide and found else {}
    listed = [*dict.fromkeys([*([gateway.node_id for gateway in guide.before] if guide and found else []), *facts])]
    findings = [finding.as_dict() for finding in checks]
    return {
        "kind": guide.kind if guide and found else None,
        "began_at": guide.began_at if guide and found else "",
        "by": guide.by if guide and found else "",
        "ended_at": guide.ended_at if guide else "",
        "first": names[found.first] if found else "",
        "finished": found is not None and found.finished,
        "steps": [
            {"key": step.key, "node": step.node_id, "name": names[step.node_id], "state": step.state, "note": step.note}
            for step in (found.steps if found else ())
        ],
        "may_fail_over": found is not None
        and found.fails_over_now
        and not any(finding["blocking"] for finding in findings),
        "checks": findings,
        "gateways": [
            {
                "node": node,
                "name": names[node],
                "own": node == own,
                "role": "unknown" if active is None else "active" if node == active else "passive",
                "renewed": found is not None and node in found.renewed,
                "before": _before(begun[node]) if node in begun else None,
                **_now(facts.get(node), ages.get(node), now),
            }
            for node in sorted(listed, key=lambda node: node != own)
        ],
    }


def _before(before: Any) -> Json:
    return {key: getattr(before, key) for key in ("fingerprint", "not_after", "firmware", "version")}


def _now(facts: GatewayFacts | None, since: float | None, now: float) -> Json:
    if facts is None:
        return {"known": False}
    seen = facts.certificate
    return {
        "known": True,
        "age_s": None if since is None or since < 0 else round(boot_time_s() - since, 1),
        "https": facts.https,
        "problem": facts.problem,
        "certificate": None
        if seen is None
        else {
            **seen.as_dict(),
            "days_left": seen.days_left(now),
            "validity": seen.validity(now),
            "severity": seen.severity(now),
        },
        "firmware": facts.firmware,
        "version": facts.version,
        "protocol": facts.protocol,
    }


class RenewalManager(Manager):
    """Probes the certificate, exchanges facts with the peer, and stores the renewal.

    :param data_alarms: the alarms of the shared database.
    :param soon: has the job run now.
    :param see: reads a certificate from the wire; replaced in tests.
    """

    def __init__(
        self,
        cluster: Cluster,
        rpc: PeerRPC,
        data_alarms: Callable[[], Iterable[Alarm]],
        soon: Callable[[str], None],
        see: Callable[[str], Certificate] = fetch_certificate,
    ) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._data_alarms = data_alarms
        self._soon = soon
        self._see = see
        self._looking = threading.Lock()
        self._guiding = threading.RLock()
        self._boot = machine_boot_id()
        self._certificate: Certificate | None = None
        self._problem = ""
        self._looked_at = self._unseen_since = float("-inf")
        self._peer_report: tuple[GatewayFacts, float] | None = None
        self._store = RenewalStore(cluster.store.file)
        rpc.handle("renewal", self._on_renewal)

    def periodic_jobs(self) -> Periodic:
        return {JOB: (self._period_s, self.run)}

    def _period_s(self) -> float:
        if self.under_way() is not None:
            return UNDER_WAY_INTERVAL_S
        unseen = bool(self._cluster.config.https) and self._certificate is None
        if unseen or (self._peer() is not None and self._peer_report is None):
            return UNSEEN_INTERVAL_S
        if self._certificate is None:
            return INTERVAL_S
        return min(INTERVAL_S, max(UNSEEN_INTERVAL_S, self._certificate.lifetime_s / PROBES_PER_LIFETIME))

    def run(self) -> str:
        """Probe the certificate if that is due, and exchange facts with the peer."""
        if boot_time_s() - self._looked_at >= LOOK_INTERVAL_S or self._certificate is None:
            self._look()
        if self._peer() is None:
            self._peer_report = None
        else:
            try:
                self._ask()
            except ClusterError as error:
                return f"{self._words()}; the other gateway was not asked: {error.message}"
        return self._words()

    def _words(self) -> str:
        if not self._cluster.config.https:
            return "no HTTPS port is configured"
        return f"sees {self._certificate.fingerprint[:16]}" if self._certificate else self._problem

    # -- probing ------------------------------------------------------------------------------------------------

    def _look(self) -> None:
        where = self._cluster.config.https
        if not where:
            return
        with self._looking:
            try:
                seen = self._see(where)
                problem = ""
            except ClusterError as error:
                seen = None
                problem = error.message[: guides.MAX_TEXT]
            before = self._certificate
            if problem and not self._problem:
                self._unseen_since = boot_time_s()
            self._certificate = seen
            self._problem = problem
            self._looked_at = boot_time_s()
        if seen is not None and before is not None and seen.fingerprint != before.fingerprint:
            self._cluster.store.record(
                "certificate",
                "info",
                Sentence("This gateway serves a new certificate."),
                [before.fingerprint, seen.fingerprint],
            )

    def own(self) -> GatewayFacts:
        """Return this gateway's present facts."""
        config = self._cluster.config
        revision_state = self._cluster.revision_state()
        return GatewayFacts(
            self._cluster.node_id,
            config.node_name,
            self._boot,
            bool(config.https),
            self._certificate,
            self._problem,
            config.firmware_version,
            __version__,
            PROTOCOL,
            max(MIN_PROTOCOL, revision_state.applied.settings.protocol if revision_state else 0),
        )

    # -- the peer -----------------------------------------------------------------------------------------------

    def _peer(self) -> str | None:
        revision_state = self._cluster.revision_state()
        peer = revision_state.applied.settings.peer_of(self._cluster.node_id) if revision_state else None
        return peer.node_id if peer else None

    def _ask(self, looks: bool = False) -> GatewayFacts:
        """Send this gateway's facts and return the peer's.

        :param looks: the peer probes its port first.
        """
        guide = self._guide()
        report = with_keys({"look": looks, "facts": self.own().as_dict(), "guide": guide and guide.as_dict()})
        reply = self._rpc.ask("renewal", ASK_LOOK_TIMEOUT_S if looks else ASK_TIMEOUT_S, **report)
        return self._take(reply)

    def _on_renewal(self, _sender: str, arguments: Json) -> Json:
        self._take(restored(arguments, arguments.get("sentences")))
        if arguments.get("look") is True:
            self._look()
        guide = self._guide()
        return {"facts": self.own().as_dict(), "guide": guide and guide.as_dict()}

    def _take(self, report: Json) -> GatewayFacts:
        """Validate and store the peer's report."""
        try:
            facts = GatewayFacts.from_dict(report["facts"])
            guide = None if report["guide"] is None else Guide.from_dict(report["guide"])
        except (KeyError, ValueError):
            raise RequestRefused(
                Sentence("The other gateway's report on its certificate and version cannot be read."),
                Sentence("Install the same version on both gateways."),
            ) from None
        if facts.node_id != self._peer():
            raise RequestRefused(Sentence("A gateway that is not in this cluster reported its certificate."))
        self._peer_report = facts, boot_time_s()
        if guide is not None:
            with self._guiding:
                if self._is_ours(guide) and guide.is_newer_than(self._guide()):
                    self._keep(guide)
        return facts

    def _is_ours(self, guide: Guide) -> bool:
        return {gateway.node_id for gateway in guide.before} == {self._cluster.node_id, self._peer()}

    def _guide(self) -> Guide | None:
        """Return the renewal begun last by these two gateways."""
        found = self._store.load() if self._cluster.revision_state() is not None else None
        return found if found is not None and self._is_ours(found) else None

    def failback_obstacle(self) -> str:
        """The steps of a renewal move the role themselves."""
        return Sentence("a renewal or an upgrade is under way") if self.under_way() else ""

    def under_way(self) -> Guide | None:
        """Return the renewal that is under way."""
        found = self._guide()
        return found if found is not None and not found.ended_at else None

    def _keep(self, guide: Guide) -> None:
        self._store.save(guide)
        title = TITLES[guide.kind]
        if guide.ended_at:
            kind = "renewal_ended"
            text = Sentence("%(title)s ended (started on %(by)s).", title=title, by=guide.by)
        else:
            kind = "renewal_begun"
            text = Sentence("%(title)s started on %(by)s.", title=title, by=guide.by)
        self._cluster.store.record(kind, "info", text)
        self._soon(JOB)

    # -- verbs ------------------------------------------------------------------------------------------------

    def look_now(self) -> Json:
        """Have both gateways look at their ports, and return what is seen."""
        self._look()
        if self._peer() is not None:
            self._ask(looks=True)
        return self.status()

    def begin(self, kind: Kind) -> Json:
        """Begin a renewal on both gateways.

        :raises RequestRefused: one is under way, or it could not be followed.
        """
        self._cluster.require_revision_state()
        with self._guiding:
            if self.under_way() is not None:
                raise RequestRefused(
                    Sentence("A renewal is already in progress."), Sentence("Continue it, or end it first.")
                )
        self._look()
        theirs = self._ask(looks=True)
        own = self.own()
        if kind == "certificate" and (unstated := [gateway.name for gateway in (own, theirs) if not gateway.https]):
            raise RequestRefused(
                Sentence(
                    "The HTTPS port is not configured on %(gateways)s, so the certificate is unknown.",
                    gateways=", ".join(unstated),
                ),
                Sentence("Set HSMX_CLUSTER_HTTPS on both gateways, and restart their agents."),
            )
        active = self._active()
        if active is None:
            raise RequestRefused(Sentence("No gateway is active."), Sentence("See the cluster's status page."))
        first, second = (theirs, own) if active == own.node_id else (own, theirs)
        with self._guiding:
            if self.under_way() is not None:
                raise RequestRefused(
                    Sentence("A renewal has just been started on the other gateway."),
                    Sentence("Continue that renewal."),
                )
            former = self._guide()
            number = former.number + 1 if former else 1
            began_at = wall_time("seconds")
            self._keep(Guide(number, kind, began_at, own.name, (Before.of(first), Before.of(second))))
        return self._agreed()

    def end(self) -> Json:
        """End the renewal that is under way, finished or not."""
        with self._guiding:
            guide = self.under_way()
            if guide is None:
                raise RequestRefused(Sentence("No renewal is in progress."))
            self._keep(guide.ended(wall_time("seconds")))
        return self._agreed()

    def _agreed(self) -> Json:
        """Inform the peer now. After a failure the job tries again."""
        try:
            self._ask()
        except ClusterError:
            self._soon(JOB)
        return self.status()

    # -- failover --------------------------------------------------------------------------------------------

    def check_handover(self) -> None:
        """Refuse a requested failover during a renewal unless the peer passes the checks.

        The peer probes its port now; an unknown result fails. Automatic failovers are not checked: an old certificate
        is better than no gateway.

        :raises RequestRefused: a check fails.
        """
        guide = self.under_way()
        if guide is None:
            return
        try:
            target: GatewayFacts | None = self._ask(looks=True)
        except ClusterError:
            target = None
        refused = next((finding for finding in self._checks(guide, target, self.own()) if finding.blocking), None)
        if refused is not None:
            raise RequestRefused(
                Sentence(
                    "%(title)s in progress: %(text)s Nothing was changed.", title=TITLES[guide.kind], text=refused.text
                ),
                Sentence("%(remedy)s Or end the renewal on the page Certificates and upgrades.", remedy=refused.remedy),
            )

    def _checks(self, guide: Guide, target: GatewayFacts | None, other: GatewayFacts) -> list[Finding]:
        found = list(guides.checks(guide.kind, target, other, guide.before, time.time()))
        return found if guide.kind == "certificate" else [*found, *of_data(self._data_alarms())]

    # -- status -------------------------------------------------------------------------------------------------

    def _active(self) -> str | None:
        seen = self._cluster.heartbeat.snapshot()
        if seen["node"]["role"] == "active":
            return self._cluster.node_id
        return str(seen["peer"]["id"]) if seen["peer"] and seen["peer"]["role"] == "active" else None

    def _facts(self) -> dict[str, GatewayFacts]:
        own = self.own()
        return {own.node_id: own, **({self._peer_report[0].node_id: self._peer_report[0]} if self._peer_report else {})}

    @handles(api.GetRenewal)
    @provides(api.STATUS)
    def status(self) -> Json:
        """Return both gateways side by side, and how far a renewal is."""
        guide = self._guide()
        facts = self._facts()
        active = self._active()
        now = time.time()
        found: GuideProgress | None = None
        checks: list[Finding] = []
        if guide is not None and not guide.ended_at:
            found = progress(guide, facts, active, now)
            passive = next((gateway.node_id for gateway in guide.before if gateway.node_id != active), "")
            if active in facts and found.fails_over_now:
                checks = self._checks(guide, facts.get(passive), facts[active])
        ages = {self._cluster.node_id: self._looked_at}
        if self._peer_report is not None:
            ages[self._peer_report[0].node_id] = self._peer_report[1]
        return status(guide, found, checks, facts, ages, active, self._cluster.node_id, now)

    def alarms(self) -> list[Alarm]:
        since_s = boot_time_s() - self._unseen_since
        unseen = self._problem if self._problem and since_s >= UNSEEN_ALARM_S else ""
        return list(alarms(self.own(), self._peer_report[0] if self._peer_report else None, unseen, time.time()))
