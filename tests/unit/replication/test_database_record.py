"""The record of the database that the replicator keeps in the state directory."""

from flask_hsmx_cluster.core import values
from flask_hsmx_cluster.replication.failover.continuity import DatabaseRecord


def test_the_stored_record_keeps_its_keys():
    """An unknown key would be dropped silently, and an emptied table would then go unnoticed."""
    stored = {"node_id": "a" * 32, "fingerprint": "1/2/3", "populated": ['"public"."guest"']}
    assert values.write(values.read(DatabaseRecord, stored)) == stored
