"""The readiness checks (proofs) of this gateway's PostgreSQL server: would a failover lose writes, or refuse them?

The agent derives them from the last report on the database, which has the results of :mod:`..checks.audit` and of the
test commits of :mod:`..failover.commit_control`.
"""

from collections.abc import Iterator

from ...core.health.proofs import Proof
from ...core.i18n.sentence import Sentence
from ..api import CommitObservation, DatabaseReport, LastAuditResult

#: Maximum age of an audit result, in seconds. The audit runs every 15 s.
AUDIT_MAX_AGE_S = 45.0
_NO_COMMIT = CommitObservation(synchronous=False, waited=None, observed_at=None)
_NO_AUDIT = LastAuditResult(problem="", observed_at=None)


def assess_server(report: DatabaseReport, role: str, synchronous: bool) -> Iterator[Proof]:
    """Yield whether the active gateway commits synchronously, or whether the passive server can take over."""
    if role == "active" and synchronous:
        yield assess_synchronous_commits(report.get("commit", _NO_COMMIT))
    elif role == "passive":
        yield assess_server_readiness(report.get("audit", _NO_AUDIT), report.get("commit", _NO_COMMIT))


def assess_synchronous_commits(commit: CommitObservation) -> Proof:
    """Return the readiness result that says whether commits are synchronous, based on the last test commit."""
    waited = commit.get("waited") is True and commit["synchronous"]
    text = (
        Sentence("A test commit waited for the other gateway.")
        if waited
        else Sentence("Writes are not confirmed by both gateways at present.")
    )
    return Proof("database_commits", Sentence("Synchronous commits"), waited, text, commit.get("observed_at"))


def assess_server_readiness(audit: LastAuditResult, commit: CommitObservation) -> Proof:
    """Return the readiness result that says whether the server would accept writes after a takeover.

    The result is based on the last audit and the last test commit.
    """
    key = "database_server"
    subject = Sentence("Database server")
    if audit.get("problem"):
        return Proof(key, subject, False, audit["problem"], audit["observed_at"], AUDIT_MAX_AGE_S)
    audited_at = audit.get("observed_at")
    committed_at = commit.get("observed_at")
    if audited_at is None or committed_at is None:
        return Proof(key, subject, False, Sentence("The database server has not been checked yet."))
    released = not commit["waited"] and not commit["synchronous"]
    text = (
        Sentence("The settings are in order, and a test commit went through.")
        if released
        else Sentence("Commits on the passive gateway wait for a standby.")
    )
    return Proof(key, subject, released, text, min(audited_at, committed_at), AUDIT_MAX_AGE_S)
