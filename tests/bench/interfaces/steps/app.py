"""What the extension costs the host's app, and its tests."""

from ..meter import Meter
from ..site import FIRMWARE, Site

_SALES = 500


def start_and_serve(site: Site, meter: Meter) -> None:
    active, _ = site.find_roles()
    for title, factory in (("= without the extension", "create_plain_app"), ("with the extension", "create_app")):
        for what, count in (("start", 0), (f"start and {_SALES} sales", _SALES)):
            with meter.measure(f"{title}: {what}"):
                site.require(active, f"flask --app {FIRMWARE}:{factory} sell {count}")


def simulate(site: Site, meter: Meter) -> None:
    program = (
        f"import os; os.environ['SQLALCHEMY_DATABASE_URI'] = 'sqlite://'; import {FIRMWARE}; {FIRMWARE}.simulate()"
    )
    with meter.measure("a test with a SimulatedPair"):
        site.require(site.find_roles()[0], "python -c", program)


STEPS = (start_and_serve, simulate)
