"""The history marks a rehearsal's failovers without importing this feature."""

from __future__ import annotations

from flask_hsmx_cluster.history.timeline import MAX_REHEARSAL_FAILBACK_S
from flask_hsmx_cluster.rehearsal.run import FAILBACK_TIMEOUT_S


def test_the_history_knows_how_long_a_stopped_rehearsal_fails_back():
    assert MAX_REHEARSAL_FAILBACK_S == FAILBACK_TIMEOUT_S
