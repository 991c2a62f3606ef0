"""A certificate's names and validity. :mod:`.probe` reads it from a server."""

from dataclasses import dataclass
from typing import Annotated, Literal, TypedDict

from ..core.values import between, matches, max_length, printable

Validity = Literal["valid", "expired", "not_yet"]
Severity = Literal["warning", "critical"]

DAY_S = 86400
#: A certificate raises an alarm this many days before it expires.
WARNING_DAYS = 30
CRITICAL_DAYS = 7
#: A short-lived certificate raises an alarm only in this last fraction of its lifetime.
#: ACME clients renew a certificate earlier, when a third of its lifetime is left.
WARNING_SHARE = 1 / 4
CRITICAL_SHARE = 1 / 10
#: Limits on the number of a certificate's names, and on the length of each name.
MAX_NAMES = 20
MAX_CHARACTERS = 253
Names = Annotated[tuple[Annotated[str, printable(MAX_CHARACTERS)], ...], max_length(MAX_NAMES)]
Timestamp = Annotated[int, between(1 - 2**40, 2**40 - 1)]


class CertificateJson(TypedDict):
    fingerprint: str
    names: list[str]
    issuer: str
    not_before: int
    not_after: int


@dataclass(frozen=True)
class Certificate:
    """A TLS certificate as a server presents it.

    :param fingerprint: SHA-256, 64 hex digits.
    :param names: its subject alternative names, or else its common name.
    :param not_before: start of validity, as a Unix time.
    :param not_after: end of validity.
    """

    fingerprint: Annotated[str, matches("[0-9a-f]{64}")]
    names: Names
    issuer: Annotated[str, printable(MAX_CHARACTERS)]
    not_before: Timestamp
    not_after: Timestamp

    def validity(self, now: float) -> Validity:
        """Return whether the certificate is valid.

        :param now: the current Unix time.
        """
        if now < self.not_before:
            return "not_yet"
        return "valid" if now <= self.not_after else "expired"

    @property
    def lifetime_s(self) -> int:
        return self.not_after - self.not_before

    def days_left(self, now: float) -> int:
        """Return the whole days until the certificate expires; negative after expiry."""
        return int((self.not_after - now) // DAY_S)

    def severity(self, now: float) -> Severity | None:
        """Return the alarm severity if the certificate is invalid or expires soon, else None."""
        left_s = self.not_after - now
        if self.validity(now) != "valid" or left_s < min(CRITICAL_DAYS * DAY_S, CRITICAL_SHARE * self.lifetime_s):
            return "critical"
        return "warning" if left_s < min(WARNING_DAYS * DAY_S, WARNING_SHARE * self.lifetime_s) else None
