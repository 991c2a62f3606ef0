"""True power cuts, which lose the page cache, at random moments of forming, saving, copying and serving.

A cut strikes the active gateway, the passive one or both, while rows, files and settings are written. The pair must
then become whole by itself, and both gateways must have each acknowledged row and setting, and each file that was shown
as synchronised. An operator only repeats a ``create`` or ``join`` that the cut has undone.

*Torn*: files that the cut met while the app overwrote them in place, and whose synchronised version is archived.
"""

import contextlib
import itertools
import os
import random
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import psycopg

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway, LabError, forming
from tests.tools.judge.lab.hotel import (
    Hotel,
    change_settings,
    connect,
    is_synchronised,
    open_hotel,
    portal_of,
    save_file,
)
from tests.tools.judge.lab.layouts import LAYOUTS

from .results import Results

#: The cuts of one pair, each with the seconds within which it comes.
PHASES = {"forming": 12.0, "saving": 4.0, "copying": 4.0, "serving": 6.0}
UNITS = {
    **{f"cuts_{phase}": "count" for phase in PHASES},
    **dict.fromkeys(("rows_lost", "settings_lost", "files_lost", "files_torn", "not_whole"), "count"),
    "whole_after_s": "s",
}
WHOLE_TIMEOUT_S = 240.0
MAX_OFF_S = 10.0
#: Timers that a busy machine keeps.
_TIMERS = ("--heartbeat-ms", "500", "--lease-s", "6")
_ERRORS = (ClusterError, LabError, OSError, psycopg.Error, subprocess.SubprocessError)
_MAX_LAB_FAILURES = 3


def measure(results: Results, _cases: Sequence[str], runs: int, _long_runs: int) -> None:
    """Make the cuts that are missing. Each has its number as its seed."""
    lab_failures = 0
    while (done := results.count("not_whole")) < runs and lab_failures < _MAX_LAB_FAILURES:
        try:
            with open_hotel(LAYOUTS["shared"]) as hotel:
                hotel.install()
                site = Site(hotel)
                for number, phase in zip(range(done + 1, runs + 1), PHASES, strict=False):
                    if not _cut_and_judge(site, number, phase, results):
                        break
        except _ERRORS as error:
            lab_failures += 1
            print(f"the lab failed: {error}", flush=True)
            results.add_failure("lab", str(error)[:300])


def _cut_and_judge(site: Site, number: int, phase: str, results: Results) -> bool:
    """Return whether the pair has passed. Otherwise leave its logs beside the results."""
    story = site.cut(phase, random.Random(number))
    booted_at = time.monotonic()
    whole = site.await_whole()
    figures = {f"cuts_{phase}": 1, "not_whole": not whole, "whole_after_s": time.monotonic() - booted_at}
    losses = site.list_losses()
    results.add(figures | {kind: len(names) for kind, names in losses.items()})
    wrong = [f"{kind} {len(names)}, such as {min(names)}" for kind, names in losses.items() if names and "lost" in kind]
    wrong += [] if whole else [f"not whole: {site.describe()}"]
    print(f"cut {number}: {story}: {'; '.join(wrong) or 'whole'} after {figures['whole_after_s']:.0f} s", flush=True)
    if wrong:
        results.add_failure(f"cut {number}, {story}", "; ".join(wrong))
        logs = [log for each in site.gateways for log in (each.log("agent"), each.postgres_in_place().log())]
        results.path.with_suffix(f".cut-{number}.txt").write_text("\n=====\n".join(logs))
    return not wrong


class Site:
    """Two gateways, the people who use them, and all that these were promised."""

    def __init__(self, hotel: Hotel) -> None:
        self._hotel = hotel
        self._lab = hotel.lab
        self.gateways = hotel.lab.gateways
        self._numbers = itertools.count(1)
        self._rows: set[str] = set()
        self._setting = 0
        #: For each file, the last content that was shown as synchronised, and all later ones.
        self._files: dict[str, list[bytes]] = {}
        self._overwritten: set[str] = set()  # in place, and not yet synchronised
        self._is_cut = threading.Event()
        self._cutting = threading.Lock()  # held for each use of a gateway's files, which a cut unmounts
        self._sell(self._lab.a, 2000)
        for number in range(50):
            self._save(self._lab.a, f"pages/{number}.html", 5000)
        self._note_synchronised(self._lab.a, [f"pages/{number}.html" for number in range(50)])
        hotel.flush_disks()  # a single gateway has had these for long

    def cut(self, phase: str, draw: random.Random) -> str:
        """Cut the power amid a phase's work, boot again, and return what was done."""
        work = {
            "forming": [self._form],
            "saving": [self._save_setting, self._save_page],
            "copying": [self._upload_album, lambda: self._sell(self._find_active(), 5000)],
            "serving": [self._save_page, self._fail_over],
        }[phase]
        target = draw.choice(("active", "passive", "both"))
        after_s = draw.uniform(0, PHASES[phase])
        active = self._lab.a if phase == "forming" else self._find_active()
        victims = {"active": [active], "passive": [self._lab.other(active)], "both": list(self.gateways)}[target]
        with self._working(*work, lambda: self._sell(self._find_active(), 1)):
            time.sleep(after_s)
            with self._cutting:
                self._is_cut.set()
                self._hotel.cut_power(*victims)
        delays_s = [draw.uniform(0, MAX_OFF_S) for _ in victims]
        with self._working(lambda: self._sell(self._find_active(), 1)), ThreadPoolExecutor() as booting:
            list(booting.map(self._boot, victims, delays_s))
        return f"{phase}, {target} after {after_s:.1f} s, off for {' and '.join(f'{each:.0f}' for each in delays_s)} s"

    def await_whole(self) -> bool:
        """Wait until both pages say ready and synchronised, and both gateways have the same rows."""
        deadline = time.monotonic() + WHOLE_TIMEOUT_S
        while time.monotonic() < deadline:
            with contextlib.suppress(*_ERRORS):
                self._form()
                ready = all(
                    each.call("status")["readiness"]["ready"] and is_synchronised(each) for each in self.gateways
                )
                if ready and _list_rows(self._lab.a) == _list_rows(self._lab.b):
                    return True
            time.sleep(1)
        return False

    def list_losses(self) -> dict[str, set[str]]:
        """Return the names of what either gateway lacks."""
        losses: dict[str, set[str]] = {
            kind: set() for kind in ("rows_lost", "settings_lost", "files_lost", "files_torn")
        }
        aside = [path for each in self.gateways for path in (each.state / "files" / "aside").rglob("*.html*")]
        for gateway in self.gateways:
            losses["rows_lost"] |= self._rows - _list_rows(gateway)
            if self._setting and int(gateway.call("settings")["settings"]["aliases"][0]["note"]) < self._setting:
                losses["settings_lost"].add(str(self._setting))
            for name, versions in self._files.items():
                if _read(gateway, name) not in versions:
                    is_torn = name in self._overwritten and any(path.read_bytes() in versions for path in aside)
                    losses["files_torn" if is_torn else "files_lost"].add(name)
        self._overwritten.clear()
        self._note_synchronised(self._lab.a, list(self._files))
        return losses

    def describe(self) -> str:
        pages = []
        for gateway in self.gateways:
            with contextlib.suppress(ClusterError):
                status = gateway.call("status")
                alarms = [f"{alarm['key']}: {alarm['text']}" for alarm in status["alarms"]]
                pages.append(f"{gateway.name} is {status['node']['role']}, {status['readiness']['reasons']}, {alarms}")
        return "; ".join(pages)

    @contextlib.contextmanager
    def _working(self, *jobs: Callable[[], object]) -> Iterator[None]:
        """Repeat each job until the cut, or until the block ends. What fails was not promised."""

        def repeat(job: Callable[[], object]) -> None:
            while not self._is_cut.wait(0.05):
                with contextlib.suppress(*_ERRORS):
                    job()

        self._is_cut.clear()
        with ThreadPoolExecutor(len(jobs)) as pool:
            running = [pool.submit(repeat, job) for job in jobs]
            try:
                yield
            finally:
                self._is_cut.set()
        for each in running:
            each.result()

    def _boot(self, gateway: Gateway, delay_s: float) -> None:
        time.sleep(delay_s)
        with self._cutting:  # the lab's switch takes one change at a time
            self._hotel.power_on(gateway)

    def _find_active(self) -> Gateway:
        time.sleep(0.1)  # an agent answers 50 requests a second
        for gateway in self.gateways:
            if gateway not in self._hotel.dark and gateway.role() == "active":
                return gateway
        raise LabError("no gateway is active")

    def _form(self) -> None:
        """Do what is missing of ``create`` and ``join``."""
        lab = self._lab
        if lab.a.call("status")["cluster"] is None:
            forming.create(lab.a, "--virtual-ip", f"{lab.virtual_ip}/24@lan0", *forming.ends(lab, lab.a), *_TIMERS)
        if lab.b.call("status")["cluster"] is None:
            forming.join(lab, lab.b, lab.a.call("pairing_code")["code"])

    def _sell(self, gateway: Gateway, count: int) -> None:
        sale = next(self._numbers)
        with connect(gateway, "hsmx") as connection:
            connection.execute("SET lock_timeout = '5s'")
            connection.execute(f"INSERT INTO sale SELECT '{sale}-' || n, true FROM generate_series(1, {count}) n")
        self._rows.update(f"{sale}-{number + 1}" for number in range(count))

    def _save_setting(self) -> None:
        number = next(self._numbers)
        change_settings(self._find_active(), aliases=[{"address": "10.0.0.7/32", "port": "lan0", "note": str(number)}])
        self._setting = number

    def _save_page(self) -> None:
        """Save a new or an old page, in place or by a rename."""
        active = self._find_active()
        number = next(self._numbers)
        name = f"pages/{random.choice((number % 50, 50 + number))}.html"
        self._save(active, name, 5000, renamed=random.random() < 0.5)
        self._await_synchronised(active, [name])

    def _upload_album(self) -> None:
        active = self._find_active()
        album = next(self._numbers)
        names = [f"uploads/{album}-{number}.html" for number in range(random.choice((20, 150)))]
        for name in names:
            self._save(active, name, 50_000)
        self._await_synchronised(active, names)

    def _fail_over(self) -> None:
        if not self._is_cut.wait(random.uniform(1, 5)):
            self._find_active().call("failover")

    def _save(self, gateway: Gateway, name: str, size: int, renamed: bool = False) -> None:
        content = os.urandom(size)
        with self._cutting:
            if self._is_cut.is_set():
                raise LabError("the power is cut")
            if name in self._files:
                self._files[name].append(content)
                self._overwritten.update([] if renamed else [name])
            save_file(portal_of(gateway) / name, content, renamed)

    def _await_synchronised(self, active: Gateway, names: list[str]) -> None:
        passive = self._lab.other(active)
        while not self._is_cut.wait(0.1):
            with self._cutting:
                is_copied = not self._is_cut.is_set() and all(_read(active, n) == _read(passive, n) for n in names)
                if is_copied and is_synchronised(active) and is_synchronised(passive):
                    self._note_synchronised(active, names)
                    return

    def _note_synchronised(self, gateway: Gateway, names: list[str]) -> None:
        self._files.update({name: [content] for name in names if (content := _read(gateway, name)) is not None})
        self._overwritten.difference_update(names)


def _read(gateway: Gateway, name: str) -> bytes | None:
    with contextlib.suppress(FileNotFoundError):
        return (portal_of(gateway) / name).read_bytes()
    return None


def _list_rows(gateway: Gateway) -> set[str]:
    with connect(gateway) as connection:
        return {name for (name,) in connection.execute("SELECT name FROM sale")}
