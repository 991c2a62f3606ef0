"""Everything in this directory needs network namespaces, hence root."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from sample_app.lab import Gateway, Lab, form
from tests.support.leftovers import busy_fixtures

from .hotel import SharedHotel

_HERE = Path(__file__).parent
#: It runs first, so that no worker is left alone with it at the end.
_SLOWEST = _HERE / "test_upgrade.py"
_HOTEL = pytest.StashKey[SharedHotel]()
_PROGRAMS = ("ip", "bridge", "nft", "setpriv", "ss")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """The usual pair, formed; modules that need another one have a fixture of that name."""
    with Lab(sync="switch", backup="switch") as lab:
        lab.start()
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


@pytest.hookimpl(tryfirst=True)  # before xdist reads the groups
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: (item.path != _SLOWEST, not _shares_hotel(item)))
    reason = _missing()
    for item in items:
        if _HERE in item.path.parents:
            item.add_marker(pytest.mark.lab)
            # Tests that share a pair run in one process.
            item.add_marker(pytest.mark.xdist_group("hotel" if _shares_hotel(item) else item.path.stem))
            if reason:
                item.add_marker(pytest.mark.skip(reason=reason))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Show with a failure what both gateways knew and wrote: a lab that failed once may not fail again."""
    report: Any = yield
    if report.failed:
        lab = getattr(item, "funcargs", {}).get("lab")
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
