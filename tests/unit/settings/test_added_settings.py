"""A setting that has no column is stored, and a version that doesn't know it still lists its revisions."""

import pytest
from sqlalchemy import func, update

from flask_hsmx_cluster.core.store import records
from flask_hsmx_cluster.core.store.sqlite import StoreDamaged
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.models import REVISION_JSON
from tests.unit.gateways import Gateway, World


@pytest.fixture(autouse=True)
def without_column(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let ``stale_wait_s`` stand for a new setting."""
    read_columns = records._settings_from_rows

    def read_other_columns(row):
        settings = read_columns(row)
        del settings["advanced"]["stale_wait_s"]
        return settings

    monkeypatch.setattr(records, "_settings_from_rows", read_other_columns)


def save(gateway: Gateway, wait_s: int) -> int:
    current = gateway.service.settings()
    current["settings"]["advanced"]["stale_wait_s"] = wait_s
    return gateway.service.propose(current["settings"], current["revision"])["revision"]


def go_back(gateway: Gateway) -> None:
    """Give the stored setting a name that this version doesn't know."""
    with gateway.store.file.open_cache_clearing_session() as session:
        session.execute(update(REVISION_JSON).values(settings=func.replace(REVISION_JSON.c.settings, "stale", "later")))


def count_json_rows(gateway: Gateway) -> int:
    with gateway.store.file.session() as session:
        return len(records.read_rows_of_optional_table(session, REVISION_JSON))


@pytest.mark.slow
def test_only_a_revision_that_uses_the_setting_is_stored_as_json_until_the_gateway_leaves(world: World) -> None:
    save(world.a, 300)
    assert world.b.store.revision_state().applied.settings.advanced.stale_wait_s == 300
    save(world.a, 60)
    assert count_json_rows(world.b) == 1
    world.b.store.forget_cluster()
    assert count_json_rows(world.b) == 0  # It may hold passwords.


@pytest.mark.slow
def test_after_going_back_the_revisions_with_a_later_setting_are_left_out(world: World) -> None:
    later = save(world.a, 300)
    reset = save(world.a, 60)
    go_back(world.a)
    world.a.store.check_integrity()
    listed = world.a.service.revisions()["revisions"]
    assert [entry["revision"] for entry in listed[:2]] == [reset, later - 1]
    assert world.a.service.former_settings() == {"settings": None}
    with pytest.raises(RequestRefused, match=f"does not have revision {later}"):
        world.a.service.restore_revision(revision=later)


def test_going_back_with_a_later_setting_in_force_names_the_cause(world: World) -> None:
    save(world.a, 300)
    go_back(world.a)
    with pytest.raises(StoreDamaged, match="written by a later version"):
        world.a.store.check_integrity()
