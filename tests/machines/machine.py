"""A machine: its disk, its power switch, and a root shell."""

import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from tests.machines.python import python_layer
from tests.machines.site import CACHE, LAN, REPOSITORY, Site
from tests.support.waiting import within

REBOOT = 133  # exit status of systemd-nspawn: the system within asks to be started again
EXT4_SHUTDOWN = 0x8004587D
WITHOUT_LOG = 2
LOGIN = [
    "HOME=/root",
    "USER=root",
    "LOGNAME=root",
    "SHELL=/bin/bash",
    "LANG=C.UTF-8",
    "TERM=dumb",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
]


class Machine:
    def __init__(self, site: Site, name: str) -> None:
        if len(name) != 1 or not name.isalpha():
            raise ValueError(f"A machine is named by one letter, not {name!r}.")
        self.site = site
        self.name = name.lower()
        self.address = LAN + str(ord(self.name) - ord("a") + 1)
        self.directory = site.directory / self.name
        self.disk = self.directory / "disk"
        self.group = _cgroups() / site.namespace / self.name

    # -- power

    def start(self, system: Path) -> None:
        """Switch it on; returns when systemd has started all there is to start."""
        self.switch_on(system)
        self.wait_until_up()

    def switch_on(self, system: Path) -> None:
        if self.runs:
            return
        self.site.open()
        (CACHE / "pip").mkdir(exist_ok=True)
        if not self.disk.exists():
            self._new_disk()
        self.group.mkdir(parents=True, exist_ok=True)
        (self.group / "cgroup.freeze").write_text("0")
        layers = f"{python_layer(system)}:{system}"
        command = [sys.executable, "-m", "tests.machines.machine", self.site.name, self.name, layers]
        with open(self.directory / "console", "ab") as console:
            subprocess.run(
                ["setsid", "--fork", "unshare", "--mount", *command],
                check=True,
                cwd=REPOSITORY,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )

    def _new_disk(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        with open(self.disk, "wb") as file:
            file.truncate(8 << 30)
        subprocess.run(["mkfs.ext4", "-q", "-F", self.disk], check=True)

    def wait_until_up(self, seconds: float = 90) -> None:
        deadline = time.monotonic() + seconds
        while True:
            state = self.run("systemctl is-system-running", check=False).stdout.strip() if self.runs else "off"
            if state in ("running", "degraded"):
                return
            if time.monotonic() > deadline:
                raise TimeoutError(f"{self.name} is {state!r} after {seconds} s; see {self.directory / 'console'}")
            time.sleep(0.1)

    def power_off(self, *, switched: bool = False) -> None:
        """Cut the power: every process ends at once, the ports go dark, and what was not yet on the disk is lost.

        :param switched: the other machine keeps its carriers, as behind a switch.
        """
        if not self.runs:
            return
        supervisor = (self.group / "supervisor/cgroup.procs").read_text().split()[0]
        self.site.cut_off(self.name, lambda: (self.group / "cgroup.freeze").write_text("1"), switched=switched)
        _stop_writing(Path(f"/proc/{supervisor}/root{self.directory / 'mounted'}"))
        (self.group / "cgroup.kill").write_text("1")
        (self.group / "cgroup.freeze").write_text("0")
        self._wait_until_off()

    def shut_down(self) -> None:
        """As an operator does: `systemctl poweroff`."""
        if self.runs:
            self.run("systemctl poweroff", check=False)
            self._wait_until_off()

    def _wait_until_off(self) -> None:
        with open(self.directory / "power") as power:  # held by the process below for as long as the disk is in use
            fcntl.flock(power, fcntl.LOCK_EX)
        within(5, lambda: "populated 0" in (self.group / "cgroup.events").read_text())  # killed ones take a moment

    def remove(self) -> None:
        self.power_off()
        shutil.rmtree(self.directory, ignore_errors=True)
        subprocess.run(["ip", "netns", "delete", f"{self.site.namespace}-{self.name}"], capture_output=True)
        if self.group.exists():
            for group in sorted(self.group.glob("**/"), reverse=True):
                group.rmdir()

    def copy_to(self, other: Machine) -> None:
        """Give another machine a copy of this one's disk; both are off then."""
        self.shut_down()
        other.power_off()
        other.directory.mkdir(parents=True, exist_ok=True)
        subprocess.run(["cp", "--sparse=always", self.disk, other.disk], check=True)

    @property
    def first_process(self) -> int | None:
        """systemd, as this machine sees it."""
        try:
            return int((self.group / "payload/init.scope/cgroup.procs").read_text().split()[0])
        except OSError, IndexError:
            return None

    @property
    def runs(self) -> bool:
        return self.first_process is not None

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        (self.group / "cgroup.freeze").write_text("1")
        try:
            yield
        finally:
            (self.group / "cgroup.freeze").write_text("0")

    # -- a root shell

    def shell(self, *command: str) -> list[str]:
        """The command line that runs a command in the machine, as root after a login."""
        first = self.first_process
        if first is None:
            raise RuntimeError(f"Machine {self.name} is off.")
        enter = ["nsenter", f"--target={first}", "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root"]
        move = 'echo 0 >/sys/fs/cgroup/init.scope/cgroup.procs; cd; exec "$@"'  # so that it ends with the machine
        return [*enter, "/usr/bin/env", "-i", *LOGIN, "/bin/bash", "-c", move, "bash", *(command or ("/bin/bash",))]

    def run(self, script: str, *, check: bool = True, timeout: float = 120) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            self.shell("/bin/bash", "-lc", script),
            capture_output=True,
            text=True,
            timeout=timeout,
            stdin=subprocess.DEVNULL,
        )
        if check and done.returncode:
            raise AssertionError(f"On {self.name}: {script}\nended with {done.returncode}\n{done.stdout}{done.stderr}")
        return done

    def put(self, source: Path, target: str) -> None:
        """Copy a file or a directory into the machine: to `target`, which is not there yet."""
        if source.is_dir():
            unpack = self.shell("/bin/bash", "-c", 'mkdir -p "$0" && tar -C "$0" --no-same-owner -x', target)
            with subprocess.Popen(["tar", "-C", source, "-c", "."], stdout=subprocess.PIPE) as pack:
                subprocess.run(unpack, stdin=pack.stdout, check=True)
        else:
            with source.open("rb") as file:
                subprocess.run(self.shell("/bin/bash", "-c", 'cat > "$0"', target), stdin=file, check=True)


def clear(site: Site) -> None:
    """Remove all machines of a site, and the site."""
    for directory in site.directory.glob("?"):
        Machine(site, directory.name).remove()
    site.close()
    shutil.rmtree(site.directory, ignore_errors=True)
    with contextlib.suppress(FileNotFoundError):
        (_cgroups() / site.namespace).rmdir()


def _cgroups() -> Path:
    for line in Path("/proc/mounts").read_text().split("\n"):
        if " cgroup2 " in line:
            return Path(line.split()[1])
    raise SystemExit("No cgroup2 is mounted: systemd in the machines needs one.")


def _stop_writing(mount_point: Path) -> None:
    """Shut a file system down, so that what is not yet on its disk is lost."""
    if mount_point.stat().st_dev == mount_point.parent.stat().st_dev:
        raise RuntimeError(f"No disk is mounted at {mount_point}, and the host's own must not be shut down.")
    disk = os.open(mount_point, os.O_RDONLY)
    fcntl.ioctl(disk, EXT4_SHUTDOWN, struct.pack("I", WITHOUT_LOG))
    os.close(disk)


def _mount(*arguments: object) -> None:
    subprocess.run(["mount", *map(str, arguments)], check=True)


def _operate(site: Site, name: str, layers: str) -> None:
    """What a machine is while it has power: a process that owns its mounts, in a mount namespace of its own."""
    machine = Machine(site, name)
    disk = machine.directory / "mounted"
    root = machine.directory / "root"
    disk.mkdir(exist_ok=True)
    root.mkdir(exist_ok=True)
    with open(machine.directory / "power", "w") as power:
        fcntl.flock(power, fcntl.LOCK_EX)
        _mount("-o", "loop", machine.disk, disk)
        (disk / "changes").mkdir(exist_ok=True)
        (disk / "work").mkdir(exist_ok=True)
        _mount("-t", "overlay", "overlay", "-o", f"lowerdir={layers},upperdir={disk}/changes,workdir={disk}/work", root)
        label = disk / "name"  # a copied disk has the other machine's
        if not label.exists() or label.read_text() != machine.name:
            _name(machine, root)
            label.write_text(machine.name)
        _mount("-t", "cgroup2", "cgroup2", "/sys/fs/cgroup")  # systemd wants the unified tree
        ended = REBOOT
        while ended == REBOOT:
            site.plug(machine.name)
            command = ["systemd-nspawn", "--quiet", "--boot", "--register=no", "--keep-unit", "--console=pipe"]
            command += [f"--directory={root}", f"--machine=gateway-{machine.name}"]
            command += [f"--network-namespace-path=/run/netns/{site.namespace}-{machine.name}"]
            command += ["--capability=CAP_NET_ADMIN,CAP_NET_RAW", f"--bind={CACHE / 'pip'}:/root/.cache/pip"]
            command += ["--resolv-conf=off", "--timezone=off", "--link-journal=no"]
            environment = {**os.environ, "SYSTEMD_NSPAWN_API_VFS_WRITABLE": "network"}
            ended = subprocess.run(command, env=environment, preexec_fn=lambda: _join(machine.group)).returncode
        subprocess.run(["umount", root, disk])


def _join(group: Path) -> None:
    Path("/sys/fs/cgroup", *group.parts[-2:], "cgroup.procs").write_text("0")


def _name(machine: Machine, root: Path) -> None:
    """The installer's last questions: the machine's name and its address in the network."""
    (root / "etc/hostname").write_text(f"gateway-{machine.name}\n")
    (root / "etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 gateway-{machine.name}\n")
    (root / "etc/network/interfaces").write_text(
        "source /etc/network/interfaces.d/*\n\nauto lo\niface lo inet loopback\n\n"
        f"auto eth0\niface eth0 inet static\n    address {machine.address}/24\n"
    )


if __name__ == "__main__":
    _operate(Site(sys.argv[1]), sys.argv[2], sys.argv[3])
