"""The titles under which the events of database replication are listed."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    data_late=Sentence("Database was slow to take over"),
    data_not_writable=Sentence("Database not writable"),
    data_stale=Sentence("Data may be outdated"),
    data_not_kept=Sentence("Writes refused briefly"),
    degraded=Sentence("Writes confirmed by one gateway only"),
    synchronous=Sentence("Writes confirmed by both gateways"),
    copy_begun=Sentence("Initial copy started"),
    copy_done=Sentence("Initial copy complete"),
    follow_failed=Sentence("Replication failed"),
    rejoined=Sentence("Resync complete"),
    verified=Sentence("Data compared: equal"),
    verify_differs=Sentence("Data compared: different"),
    verify_undecided=Sentence("Data compared: could not tell"),
    migration=Sentence("Migration"),
    data_repaired=Sentence("Data repaired"),
    verify_failed=Sentence("Data comparison failed"),
    quarantined=Sentence("Rows quarantined"),
    archived=Sentence("Data archived"),
    only_archived=Sentence("Rows archived, not quarantined"),
    reapplied=Sentence("Quarantined rows applied again"),
    discarded=Sentence("Quarantined rows discarded"),
    restored=Sentence("Rows returned to quarantine"),
    quarantine_deleted=Sentence("Rows deleted from quarantine"),
    aside_deleted=Sentence("Archived data deleted"),
)
