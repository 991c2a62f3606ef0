"""The cases: what grows in each, and which steps that could slow down."""

from collections.abc import Callable
from dataclasses import dataclass

from .meter import Meter
from .site import Site
from .sizes import Size
from .steps import app, data, files, history, overview, pair, quarantine, settings

#: By how much a case's large size is divided.
SCALES = {"small": 100, "usual": 10, "large": 1}


@dataclass(frozen=True)
class Case:
    """Steps for a pair that is formed and sells. Forming it and its idle cost are measured in each case."""

    large: Size
    steps: tuple[Callable[[Site, Meter], None], ...]


CASES = {
    "tables": Case(
        Size(tables=2000), (*overview.STEPS, *app.STEPS, data.verify, pair.fail_over, pair.power_off, data.migrate)
    ),
    "partitions": Case(Size(tables=200, partitions=1000), (overview.coverage, pair.fail_over, pair.power_off)),
    "rows": Case(Size(rows=1_000_000), (data.verify, data.repair, data.back_up, data.restore)),
    "quarantine": Case(Size(quarantined=100_000), (quarantine.fill, quarantine.read, quarantine.decide)),
    "files": Case(Size(files=100_000), (files.copy_with_rsync, files.change_one, files.show, pair.fail_over)),
    "big_file": Case(Size(file_mb=1000), (files.add_big_file,)),
    "aliases": Case(Size(aliases=2000, revisions=50), (*settings.STEPS, pair.fail_over)),
    "vlans": Case(Size(vlans=250), (*settings.STEPS, pair.fail_over)),
    "history": Case(Size(events=5000, days=365), (history.fill, history.read)),
}
