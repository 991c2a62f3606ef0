"""Everything in this directory needs network namespaces, hence root."""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from sample_app.lab import Gateway, Lab, form
from sample_app.machines import APP, Machines
from tests.support.leftovers import busy_fixtures

from .hotel import SharedHotel

_HERE = Path(__file__).parent
#: The longest groups run first, so that no worker is left alone with one of them at the end.
_LONGEST = (
    "hotel",
    "test_upgrade",
    "test_manual",
    "test_cluster",
    "test_migrations",
    "test_newest_data",
    "test_data_faults",
    "test_files",
    "test_contract",
    "test_live_changes",
    "test_conntrack",
    "test_power_cuts",
    "test_uplink",
    "test_services",
    "test_router_advertisements",
    "test_shared_networks",
)
#: Its test leaves the shared hotel changed, so a later test would have to form it again.
_LAST_IN_HOTEL = "test_replace"
_HOTEL = pytest.StashKey[SharedHotel]()
_PROGRAMS = ("ip", "bridge", "nft", "setpriv", "ss")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """The usual pair, formed; modules that need another one have a fixture of that name."""
    with Lab(sync="switch", backup="switch") as lab:
        lab.start()
        form(lab)
        yield lab


@pytest.fixture(scope="module")
def firmwares() -> Iterator[Lab]:
    """Gateways with the sample firmware, which has a login."""
    with Lab(sync="switch", backup="switch", app=APP) as lab, closing(Machines(lab)) as machines:
        machines.start()
        form(lab)
        yield lab


@pytest.fixture
def shared_hotel(request: pytest.FixtureRequest) -> Lab:
    """A pair with databases that goes on from test to test, also between files."""
    busy_fixtures["shared_hotel"] = 1
    return request.config.stash.setdefault(_HOTEL, SharedHotel()).get()


def _shares_hotel(item: pytest.Item | None) -> bool:
    return "shared_hotel" in getattr(item, "fixturenames", ())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Iterator[None]:
    """End the shared pair after its last test, because an idle pair takes a tenth of a processor."""
    try:
        return (yield)
    finally:
        if _HOTEL in item.config.stash and not _shares_hotel(nextitem):
            busy_fixtures["shared_hotel"] = 0
            item.config.stash[_HOTEL].close()


def pytest_unconfigure(config: pytest.Config) -> None:
    if _HOTEL in config.stash:  # the run was interrupted
        config.stash[_HOTEL].close()


def _get_group(item: pytest.Item) -> str:
    """Return the name of the tests that share a pair, and hence run in one process."""
    return "hotel" if _shares_hotel(item) else item.path.stem


def _rank(item: pytest.Item) -> tuple[int, bool]:
    group = _get_group(item)
    if item.path.parent != _HERE or group not in _LONGEST:
        return len(_LONGEST), False
    return _LONGEST.index(group), item.path.stem == _LAST_IN_HOTEL


@pytest.hookimpl(tryfirst=True)  # before xdist reads the groups
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=_rank)
    reason = _missing()
    for item in items:
        if _HERE in item.path.parents:
            item.add_marker(pytest.mark.lab)
            item.add_marker(pytest.mark.xdist_group(_get_group(item)))
            if reason:
                item.add_marker(pytest.mark.skip(reason=reason))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Show with a failure what both gateways knew and wrote: a lab that failed once may not fail again."""
    report: Any = yield
    if report.failed:
        fixtures = getattr(item, "funcargs", {})
        lab = fixtures.get("lab") or fixtures.get("shared_hotel")
        if isinstance(lab, Lab):
            report.sections += [(f"{gateway!r} at the end", _describe_gateway(gateway)) for gateway in lab.gateways]
    return report


def _describe_gateway(gateway: Gateway) -> str:
    """Return status, events, free disk and the ends of the logs, whatever of it can be had."""
    parts = []
    for verb in ("status", "events"):
        try:
            parts.append(json.dumps(gateway.call(verb), indent=1)[:20_000])
        except Exception as error:  # the agent may be dead: that is what is to be seen
            parts.append(f"{verb}: {error}")
    parts.append(f"agent:\n{gateway.log('agent')[-6_000:]}")
    if gateway.postgres is not None:
        parts.append(f"{shutil.disk_usage(gateway.postgres.data)}\npostgres:\n{gateway.postgres.log()[-6_000:]}")
    return "\n".join(parts)


def _missing() -> str:
    if os.geteuid():
        return "the lab needs root, for its network namespaces"
    missing = [program for program in _PROGRAMS if shutil.which(program) is None]
    return f"not installed: {', '.join(missing)}" if missing else ""
