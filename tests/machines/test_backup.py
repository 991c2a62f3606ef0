"""The manual's backup and restore, on a running pair."""

import pytest

from tests.machines.page import Page
from tests.machines.pair import Pair
from tests.machines.site import REPOSITORY
from tests.support.waiting import within

SOLD = "INSERT INTO voucher (code, seller_id) SELECT 'of the backup', min(id) FROM operator"


@pytest.mark.thorough
def test_restored_database_backup_appears_on_both_gateways(pair: Pair) -> None:
    backup, restore = Page(REPOSITORY / "docs/recovery.md").blocks("Backup and restore")
    pair.wait_until_whole()
    active = pair.active
    passive = pair.passive
    active.run(f'runuser -u firmware -- psql -d firmware -c "{SOLD}"')
    active.run(backup.text)
    sold = active.sold()
    active.run("runuser -u firmware -- psql -d firmware -c 'DELETE FROM voucher'")
    assert sold
    assert within(5, lambda: not passive.sold())
    active.run(restore.text)
    assert active.sold() == sold
    assert within(5, lambda: passive.sold() == sold)
