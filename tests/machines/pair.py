"""Two machines that become a pair of gateways, by "Getting started" alone."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Timer
from typing import Any

from flask_hsmx_cluster.control import ControlClient
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.version import __version__
from tests.machines.debian import bare_system
from tests.machines.machine import Machine, clear
from tests.machines.page import Block, Page, with_values
from tests.machines.python import PYTHON
from tests.machines.site import REPOSITORY, VIRTUAL_IP, Site
from tests.support.waiting import within

__all__ = ["SYNC", "VALUES", "VIRTUAL_IP", "Gateway", "Pair", "build_wheel", "installed_pair"]

SYNC = {"a": "192.168.254.1", "b": "192.168.254.2"}
WAN = {"a": "203.0.113.2/29", "b": "203.0.113.3/29"}
VALUES = {"PYTHON": PYTHON, "SECRET_KEY": "a-key-for-both-gateways", "PASSWORD": "admin"}
DONE = "::done::"


class Gateway(Machine):
    """A machine, and the engineer at its root shell, who has typed the page's values there."""

    def __init__(self, site: Site, name: str, system: Path) -> None:
        super().__init__(site, name)
        self.system = system
        self.values = ""
        self._terminal: subprocess.Popen[str] | None = None

    def switch_on(self, system: Path | None = None) -> None:
        super().switch_on(system or self.system)

    def paste(self, text: str, answer: str = "", seconds: float = 600) -> str:
        """Run a block of the page in the engineer's shell, and return what it printed.

        :raises AssertionError: one of its commands failed.
        """
        if self._terminal is None or self._terminal.poll() is not None:
            self._terminal = subprocess.Popen(
                [*self.shell("/bin/bash", "-l")],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
            text = self.values + text
        assert self._terminal.stdin is not None
        assert self._terminal.stdout is not None
        limit = Timer(seconds, self._terminal.kill)
        limit.start()
        self._terminal.stdin.write(
            f"set -e\neval {shlex.quote(text)} <<<{shlex.quote(answer)}\nset +e; echo; echo {DONE}\n"
        )
        self._terminal.stdin.flush()
        printed = []
        for line in self._terminal.stdout:
            if line == DONE + "\n":
                limit.cancel()
                return "".join(printed)
            printed.append(line)
        limit.cancel()
        raise AssertionError(f"On gateway {self.name} this failed:\n\n{text}\n{''.join(printed)}")

    def log_out(self) -> None:
        if self._terminal is not None:
            self._terminal.communicate()
            self._terminal = None

    def status(self) -> dict[str, Any]:
        """What `flask cluster status --json` prints.

        :raises ClusterError: the agent does not answer.
        """
        return ControlClient(Path(f"/proc/{self.first_process}/root/var/lib/hsmx-cluster/agent.sock")).call("status")

    def sold(self) -> set[str]:
        """The vouchers in this gateway's own database."""
        return set(self.run("runuser -u postgres -- psql -Atd firmware -c 'SELECT code FROM voucher'").stdout.split())

    def warnings(self, since: float) -> list[str]:
        """What the agent wrote as a warning or worse since a time of the wall clock."""
        command = f"journalctl -q -o cat -p warning -u hsmx-cluster-agent --since @{since:.0f}"
        return self.run(command).stdout.splitlines()


class Pair:
    def __init__(self, site: Site, debian: str) -> None:
        self.site = site
        self.debian = debian
        system = bare_system(debian)
        self.gateways = {name: Gateway(site, name, system) for name in SYNC}
        self.page = Page(REPOSITORY / "docs/getting-started.md")
        self.installation = Page(REPOSITORY / "docs/installation.md")
        self.upgrading = Page(REPOSITORY / "docs/upgrading.md")
        self.operating = Page(REPOSITORY / "docs/operating.md")
        self.recovery = Page(REPOSITORY / "docs/recovery.md")
        self.backup_rules = Page(REPOSITORY / "docs/reference/backup.md")
        self.recipes = Page(REPOSITORY / "docs/reference/recipes.md")
        self.upgrade_cases = Page(REPOSITORY / "docs/reference/upgrade-cases.md")
        self.single_steps = Page(REPOSITORY / "docs/reference/upgrade-steps.md")
        self.steps: list[tuple[str, str, float]] = []  # title, gateway, seconds

    @property
    def active(self) -> Gateway:
        """The gateway that serves."""
        return next(gateway for gateway in self.gateways.values() if gateway.status()["node"]["role"] == "active")

    @property
    def passive(self) -> Gateway:
        active = self.active
        return next(gateway for gateway in self.gateways.values() if gateway is not active)

    def is_whole(self) -> bool:
        """Whether one gateway serves, and the other one has all of its data and could take over."""
        try:
            states = [gateway.status() for gateway in self.gateways.values()]
        except ClusterError:
            return False
        active, passive = sorted(states, key=lambda state: state["node"]["role"])
        roles = active["node"]["role"], passive["node"]["role"]
        follower = active["data"].get("follower") or {"caught_up": False}
        return roles == ("active", "passive") and active["readiness"]["ready"] and follower["caught_up"]

    def wait_until_whole(self) -> None:
        assert within(12, self.is_whole), "\n".join(
            gateway.run("flask cluster status", check=False).stdout for gateway in self.gateways.values()
        )

    def put_wheel(self, version: str = "", source: Path = REPOSITORY) -> str:
        """Make a wheel of a checkout, copy it to both gateways, and return its path there."""
        with tempfile.TemporaryDirectory() as directory:
            return self.copy_to_gateways(build_wheel(Path(directory), version, source))

    def put_newer_wheel(self) -> str:
        """The same with a later version, because pip takes the same one for installed."""
        return self.put_wheel(f"{__version__}.post{time.time():.0f}")

    def copy_to_gateways(self, wheel: Path) -> str:
        for gateway in self.gateways.values():
            gateway.put(wheel, f"/root/{wheel.name}")
        return f"/root/{wheel.name}"

    def missing(self, sold: set[str]) -> set[str]:
        """Those of some vouchers that are not on both gateways."""

        def missing() -> set[str]:
            return sold - set.intersection(*(gateway.sold() for gateway in self.gateways.values()))

        within(1, lambda: not missing())  # what the passive gateway has confirmed may not be visible there yet
        return missing()

    def install(self) -> None:
        """From two bare systems to a pair, as the page says."""
        self.follow(self.boot(self.page.read_program()))
        self.follow(self.page.blocks("Form the pair"))
        self.log_out()

    def boot_bare(self) -> str:
        """Boot two bare systems, and give them the wheel. Return its path there."""
        self.site.open()
        with ThreadPoolExecutor() as pool, tempfile.TemporaryDirectory() as directory:
            booting = pool.map(lambda gateway: gateway.start(gateway.system), self.gateways.values())
            built = build_wheel(Path(directory), "", REPOSITORY)
            list(booting)
            return self.copy_to_gateways(built)

    def boot(self, program: str) -> list[Block]:
        """Boot two bare systems, and give them the wheel and an app. Return the blocks that deploy it."""
        wheel = self.boot_bare()
        first, *others = self.page.blocks("Deploy the app")
        for name, gateway in self.gateways.items():
            gateway.run(f"mkdir /opt/firmware; printf %s {shlex.quote(program)} >/opt/firmware/firmware.py")
            gateway.values = with_values(first, VALUES | {"WAN": WAN[name], "WHEEL": wheel})
        return [*others, *self.page.blocks("Connect the guests to the internet")]

    def log_out(self) -> None:
        for gateway in self.gateways.values():
            gateway.log_out()
            gateway.run("sync")  # the system does so within a minute, the first power cut may come sooner

    def upgrade(self) -> None:
        """Replace the extension by this checkout's."""
        self.run_in_turn(self.build_upgrade_command(self.put_newer_wheel(), migrates=False))

    def build_upgrade_command(self, package: str, migrates: bool = True) -> str:
        """Return the manual's command, for another package. The app of "Getting started" has no migrations."""
        command = re.sub(r"\S+\.whl", package, self.upgrading.read_first_block("sh"))
        return command if migrates else re.sub("--migrate '.*?' ", "", command)

    def build_single_steps(self, wheel: str, migrates: bool = False) -> str:
        """Return the single steps of an upgrade, as their page puts them together."""
        values, steps = self.single_steps.blocks("Any release")
        text = with_values(values, {"WHEEL": wheel}) + steps.text
        [migration] = self.single_steps.blocks("With migrations")
        return re.sub(r".*agent install.*\nsystemctl .*\n", migration.text, text) if migrates else text

    def run_in_turn(self, script: str) -> None:
        """Run a script on the passive gateway, then on the active gateway."""
        for gateway in (self.passive, self.active):
            gateway.run(f"set -e\n{script}", timeout=600)

    def in_turn(self, heading: str, **values: str) -> None:
        """Type a section of the manual on the passive gateway, then on the active gateway."""
        first, *others = (self.installation if heading == "Uninstalling" else self.operating).blocks(heading)
        self.run_in_turn(with_values(first, values) + "".join(block.text for block in others))

    def follow(self, blocks: list[Block]) -> None:
        """Do what the page says: on both gateways, or on the one that it names. Answer with yes and the code."""
        code = ""
        for block in blocks:
            names = [block.gateway] if block.gateway else list(self.gateways)
            begun = time.monotonic()
            with ThreadPoolExecutor() as pool:
                pasting = [pool.submit(self.gateways[name].paste, block.text, f"y\n{code}") for name in names]
            printed = [paste.result() for paste in pasting]
            self.steps.append((block.title, block.gateway, time.monotonic() - begun))
            print(f"{self.steps[-1][2]:6.1f} s  {block.title} {block.gateway}", file=sys.stderr, flush=True)
            if match := re.search(r"Pairing code: (\S+)", "".join(printed)):
                code = match[1]


@contextmanager
def installed_pair(site_name: str, debian: str) -> Iterator[Pair]:
    """Install a pair at a new site, and remove it afterwards."""
    if kept := os.environ.get("HSMX_MACHINES_SITE"):  # a pair that `python -m tests.machines install` has made
        yield Pair(Site(kept), debian)
        return
    site = Site(site_name)
    clear(site)  # what a run that was killed has left
    try:
        pair = Pair(site, debian)
        pair.install()
        yield pair
    finally:
        clear(site)


def copy_package(directory: Path, source: Path = REPOSITORY) -> Path:
    """Copy what pip needs of a checkout, and return the copy."""
    copy = directory / "source"
    copy.mkdir()
    shutil.copy(source / "setup.cfg", copy)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(REPOSITORY / name, copy)
    shutil.copytree(source / "flask_hsmx_cluster", copy / "flask_hsmx_cluster")
    return copy


def build_wheel(directory: Path, version: str, source: Path) -> Path:
    """The package as it is in a checkout, which stays as it is."""
    copy = copy_package(directory, source)
    package = copy / "flask_hsmx_cluster"
    if version:
        text = (package / "version.py").read_text()
        (package / "version.py").write_text(re.sub("(?m)^__version__ = .*", f'__version__ = "{version}"', text))
    command = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", directory, copy]
    subprocess.run(command, check=True)
    return next(directory.glob("*.whl"))
