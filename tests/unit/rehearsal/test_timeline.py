"""The history marks a rehearsal's failovers without importing this feature."""

from flask_hsmx_cluster.history.incidents import MAX_REHEARSAL_FAILBACK_S
from flask_hsmx_cluster.rehearsal.run import FAILBACK_TIMEOUT_S


def test_history_and_rehearsal_use_the_same_failback_timeout():
    assert MAX_REHEARSAL_FAILBACK_S == FAILBACK_TIMEOUT_S
