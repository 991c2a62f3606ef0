"""Every error that the extension raises. Each says what is wrong and what to do about it."""

import errno
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import ClassVar, TypedDict

from .core.i18n.sentence import Sentence

#: A row's values by column, as text.
Values = dict[str, str | None]
#: Maximum size of one row in a conflict, in characters.
_CONFLICT_CHARACTERS = 6000
_TIMED_OUT = Sentence("the operation timed out")
_CLOSED = Sentence("the connection was closed unexpectedly")
_DENIED = Sentence("permission was denied")
_CAUSES = {
    errno.ECONNREFUSED: Sentence("the connection was refused"),
    errno.ECONNRESET: _CLOSED,
    errno.ECONNABORTED: _CLOSED,
    errno.EPIPE: _CLOSED,
    errno.ETIMEDOUT: _TIMED_OUT,
    errno.EHOSTUNREACH: Sentence("the host is unreachable"),
    errno.EHOSTDOWN: Sentence("the host is unreachable"),
    errno.ENETUNREACH: Sentence("the network is unreachable"),
    errno.ENETDOWN: Sentence("the interface is down"),
    errno.ENODEV: Sentence("the interface or device does not exist"),
    errno.EADDRINUSE: Sentence("the address or port is already in use"),
    errno.EADDRNOTAVAIL: Sentence("this gateway does not have the address"),
    errno.EMSGSIZE: Sentence("the packet is too large"),
    errno.EACCES: _DENIED,
    errno.EPERM: _DENIED,
    errno.ENOENT: Sentence("the file or directory does not exist"),
    errno.EEXIST: Sentence("it already exists"),
    errno.ENOTDIR: Sentence("a part of the path is not a directory"),
    errno.EISDIR: Sentence("the path is a directory"),
    errno.ENOSPC: Sentence("the disk is full"),
    errno.EDQUOT: Sentence("the disk quota is exceeded"),
    errno.EROFS: Sentence("the file system is read-only"),
    errno.EIO: Sentence("the disk reported an input/output error"),
    errno.ENOMEM: Sentence("there is not enough memory"),
    errno.EMFILE: Sentence("too many files are open"),
    errno.ENFILE: Sentence("too many files are open"),
}


class ClusterError(Exception):
    """Base of all errors of the extension.

    :param message: what is wrong, one sentence, fit to be shown to an operator.
    :param remedy: what the operator should do about the error. Empty if the message needs no remedy.
    """

    code: ClassVar[str] = "error"

    def __init__(self, message: str, remedy: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.remedy = remedy

    def as_dict(self) -> dict[str, object]:
        """Return the error as a dict, for the control socket and the REST API."""
        return {"code": self.code, "message": self.message, "remedy": self.remedy}


class ConfigError(ClusterError):
    """The host's configuration is missing, malformed or contradictory.

    This covers the ``HSMX_CLUSTER_*`` keys and the scopes of tables.
    """

    code = "config"


class AgentUnavailable(ClusterError):
    """The agent of this gateway does not answer on its control socket."""

    code = "agent_unavailable"


class AgentRestarting(AgentUnavailable):
    """The agent has announced a restart, and will answer again by itself."""


class NotAllowed(ClusterError):
    """The caller may not do this."""

    code = "not_allowed"


class RequestRefused(ClusterError):
    """The request is understood, but not possible now (for example: not in a cluster)."""

    code = "refused"


class NotActive(ClusterError):
    """This gateway is not the active one, so that shared data cannot be changed here.

    :param active: the URLs of the active gateway. Empty if they are not known.
    """

    code = "not_active"

    def __init__(self, message: str, remedy: str = "", active: Sequence[str] = ()) -> None:
        super().__init__(message, remedy)
        self.active = list(active)

    def as_dict(self) -> dict[str, object]:
        return {**super().as_dict(), "active": self.active}


class PairingFailed(ClusterError):
    """Pairing did not succeed: wrong or expired code, or no answer."""

    code = "pairing"


class PeerUnavailable(ClusterError):
    """The other gateway did not answer, or its answer could not be trusted."""

    code = "peer_unavailable"


class Replaced(PeerUnavailable):
    """This gateway was replaced in its cluster, which now uses a key that this gateway does not know."""

    code = "replaced"

    MESSAGE = Sentence("This gateway was replaced. The cluster continues without it.")
    REMEDY = Sentence(
        "Let this gateway leave the cluster. Then join again with a pairing code, or use it for something else."
    )

    def __init__(self, message: str = MESSAGE, remedy: str = REMEDY) -> None:
        super().__init__(message, remedy)


class NetworkError(ClusterError):
    """The kernel refused an operation on an interface or an address."""

    code = "network"


class DataConflict(ClusterError):
    """A quarantined change conflicts with the active gateway's data. Nothing was changed.

    :param kind: ``changed``, ``exists``, ``gone``, ``unique`` (another row has the value), ``reference`` (a foreign
        key), ``rule`` (another constraint), ``schema``, ``order`` (an earlier change of the row waits), ``trigger``
        (one of the host's rejects it) or ``database``.
    :param wanted: the row's values after the change, as text by column. None if the change is a deletion.
    :param present: the conflicting row on the active gateway, if there is one.
    :param base: the row that the change was based on, if known.
    :param seen: identifies the current version of the conflicting row. Pass it back to overwrite exactly that version.
    """

    code = "conflict"

    def __init__(
        self,
        message: str,
        remedy: str = "",
        *,
        kind: str = "",
        wanted: Values | None = None,
        present: Values | None = None,
        base: Values | None = None,
        seen: str = "",
    ) -> None:
        super().__init__(message, remedy)
        self.seen = seen
        self.kind = kind
        self.wanted = wanted
        self.present = present
        self.base = base

    @property
    def can_overwrite(self) -> bool:
        """Whether an operator may resolve the conflict by overwriting the active gateway's row."""
        return self.kind in ("changed", "exists", "trigger") or (self.kind == "order" and bool(self.seen))

    def as_dict(self) -> dict[str, object]:
        rows = {"wanted": self.wanted, "present": self.present, "base": self.base}
        return {
            **super().as_dict(),
            "kind": self.kind,
            "can_overwrite": self.can_overwrite,
            "seen": self.seen,
            **{name: values and _truncate_values(values) for name, values in rows.items()},
        }


def _truncate_values(values: Values) -> Values:
    """Return values short enough for one message between the agents."""
    longest = max(16, _CONFLICT_CHARACTERS // max(1, len(values)))
    return {
        name: value if value is None or len(value) <= longest else f"{value[: longest - 1]}…"
        for name, value in values.items()
    }


class FindingJson(TypedDict):
    """A :class:`Finding` on the control socket and in the REST API."""

    key: str
    text: str
    remedy: str
    field: str
    blocking: bool


@dataclass(frozen=True)
class Finding:
    """One problem that a check has found.

    :param key: stable name of the check, for example ``virtual_ip_in_use``.
    :param text: what was found, in words.
    :param remedy: how to fix it.
    :param field: the settings field concerned (``virtual_ips.0.address``), or empty.
    :param blocking: False for a warning that does not stop anything.
    """

    key: str
    text: str
    remedy: str
    field: str = ""
    blocking: bool = True

    def as_dict(self) -> FindingJson:
        return FindingJson(key=self.key, text=self.text, remedy=self.remedy, field=self.field, blocking=self.blocking)


def blocking_first(findings: Iterable[Finding]) -> list[Finding]:
    """Sort blocking findings before warnings, keeping the order otherwise. The first finding is the reported reason."""
    return sorted(findings, key=lambda finding: not finding.blocking)


class ChecksFailed(ClusterError):
    """Settings or preflight were refused; nothing was changed.

    :param findings: all problems that the checks have found, with the blocking problems first.
    """

    code = "findings"

    def __init__(self, findings: list[Finding], message: str = "") -> None:
        self.findings = blocking_first(findings)
        first = self.findings[0] if findings else Finding("", "refused", "")
        super().__init__(message or Sentence("Refused, nothing was changed: %(text)s", text=first.text), first.remedy)

    def as_dict(self) -> dict[str, object]:
        return {**super().as_dict(), "findings": [finding.as_dict() for finding in self.findings]}


def cause_of(error: BaseException) -> str:
    """Return the cause of an exception in plain words, to follow a colon: "the connection was refused".

    Common causes are translatable sentences. Any other is the first line of the exception's own message.
    """
    if isinstance(error, ClusterError):
        return error.message
    if isinstance(wrapped := getattr(error, "reason", None), BaseException):  # urllib wraps the original error
        return cause_of(wrapped)
    if isinstance(error, OSError) and (cause := _describe_system_error(error)):
        return Sentence("%(cause)s (%(path)s)", cause=cause, path=error.filename) if error.filename else cause
    if isinstance(error, EOFError):
        return _CLOSED
    if isinstance(error, MemoryError):
        return _CAUSES[errno.ENOMEM]
    if error.args and isinstance(error.args[0], Sentence):
        return error.args[0]
    kind = type(error).__name__
    message = str(error).strip().partition("\n")[0]
    if "Timeout" in kind:  # Match by name, because subprocess and database drivers have their own timeout classes.
        return _TIMED_OUT
    if not message or isinstance(error, LookupError | TypeError | AttributeError | AssertionError):
        return Sentence("an internal error occurred (%(kind)s)", kind=kind)
    return message


def cause_of_errno(number: int) -> str:
    """Return the cause of a kernel error number in plain words."""
    return _CAUSES.get(number) or os.strerror(number)


def _describe_system_error(error: OSError) -> str:
    # ssl errors are matched by name, because the agent must not import ssl. Their numbers are not errno values.
    kinds = {kind.__name__ for kind in type(error).__mro__}
    if "gaierror" in kinds:
        return Sentence("the host name could not be resolved")
    if "SSLError" in kinds:
        if detail := getattr(error, "verify_message", None):
            return Sentence("the TLS certificate was rejected (%(detail)s)", detail=detail)
        detail = str(getattr(error, "reason", None) or error.strerror or error).replace("_", " ").lower()
        return Sentence("the TLS connection failed (%(detail)s)", detail=detail)
    if error.errno in _CAUSES:
        return _CAUSES[error.errno]
    if isinstance(error, TimeoutError):
        return _TIMED_OUT
    return _CLOSED if isinstance(error, ConnectionResetError) else error.strerror or ""
