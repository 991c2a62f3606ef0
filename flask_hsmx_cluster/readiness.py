"""Readiness for a failover, as one list of proofs. A proof is what a part last observed, and when."""

from __future__ import annotations

from dataclasses import dataclass

#: An observation counts for this long, unless its part states another age, s.
MAX_AGE_S = 30.0


@dataclass(frozen=True)
class Proof:
    """The last observation of one part that a failover depends on.

    :param key: names the part for programs, such as ``files_portal``. It is unique on its gateway.
    :param subject: names the part for people, such as "Directory portal".
    :param holds: whether the part worked when it was observed.
    :param text: one sentence that says what was seen. If the proof fails, it is the reason for "not ready".
    :param observed_at: boot time of the observation, s; None if there has been none.
    :param max_age_s: an older observation proves nothing.
    """

    key: str
    subject: str
    holds: bool = False
    text: str = ""
    observed_at: float | None = None
    max_age_s: float = MAX_AGE_S
