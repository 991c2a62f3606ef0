"""Changes to shared files, their modes, links and mounts, and to the state disk."""

import contextlib
import os
import shutil
import signal
import tempfile
from pathlib import Path

from sample_app.lab.namespace import run
from sample_app.lab.privileges import GROUP, WEB_UID

from ...harms import DEATH, HARMLESS, IMPAIRMENT, INVISIBLE_TO_BUYERS, Trait
from ..machine import Machine, fault

# Modes and contents


@fault(HARMLESS, role="active")
def file_closed(machine: Machine) -> None:
    """A file with a secret is to be world-readable no longer."""
    _change_mode_of_page(machine, 0o660)


@fault(HARMLESS, role="active")
def file_made_executable(machine: Machine) -> None:
    _change_mode_of_page(machine, 0o775)


@fault(IMPAIRMENT)
def folder_closed_to_agent(machine: Machine) -> None:
    folder = machine.portal / "uploads"
    os.chown(folder, WEB_UID, GROUP)
    machine.chmod(folder, 0o700)


@fault(IMPAIRMENT, role="passive")
def copy_deleted(machine: Machine) -> None:
    """A cleanup job runs on both gateways. The copy is the agent's to put back."""
    (machine.portal / machine.page).unlink()


@fault(IMPAIRMENT, role="passive")
def copy_edited(machine: Machine) -> None:
    """Somebody edits a page on the wrong gateway. The copy is the agent's to put back."""
    (machine.portal / machine.page).write_text("the wrong prices")


@fault(HARMLESS)
def backup_left_in_directory(machine: Machine) -> None:
    """Its name is one that is never copied."""
    backup = machine.portal / "pages" / "index.html.bak"
    backup.write_text("last year's prices")
    machine.on_undo(backup.unlink)


@fault(HARMLESS, role="active")
def files_touched(machine: Machine) -> None:
    for path in (machine.portal / "pages").iterdir():
        path.touch()


# Links


@fault(IMPAIRMENT)
def directory_moved_and_linked(machine: Machine) -> None:
    """The shared directory moves to a bigger disk."""
    _move_and_link(machine, machine.portal)


@fault(IMPAIRMENT)
def parent_moved_and_linked(machine: Machine) -> None:
    _move_and_link(machine, machine.gateway.files)


@fault(IMPAIRMENT, role="active")
def folder_moved_and_linked(machine: Machine) -> None:
    """Only the uploads move, and links in a shared directory are not followed."""
    _move_and_link(machine, machine.portal / "uploads")


@fault(IMPAIRMENT)
def directory_replaced(machine: Machine) -> None:
    """A deployment puts a copy in the directory's place."""
    former = _make_spare_directory(machine) / "portal"
    with machine.guests.uploads_paused:
        machine.portal.rename(former)
        _copy(former, machine.portal)


# Mounts


@fault(IMPAIRMENT)
def disk_mounted_over_directory(machine: Machine) -> None:
    """The files are copied to a new disk, which is mounted in their place."""
    disk = _make_spare_directory(machine)
    machine.mount("hsmx-lab", disk, "-t", "tmpfs", "-o", "size=128m")
    underneath = _make_spare_directory(machine)
    machine.mount(machine.portal, underneath, "--bind", "--make-private")
    with machine.guests.uploads_paused:
        _copy(machine.portal, disk)
        run(["mount", "--bind", str(disk), str(machine.portal)])

    def move_back() -> None:
        with machine.guests.uploads_paused:
            _copy(disk, underneath)
            run(["umount", "--lazy", str(machine.portal)])

    machine.on_undo(move_back)


@fault(IMPAIRMENT, role="passive")
def directory_read_only(machine: Machine) -> None:
    # A remount would not reach the programs' mount namespaces, but the flags of a new mount do.
    read_only = _make_spare_directory(machine)
    machine.mount(machine.portal, read_only, "--bind", "--make-private", "-o", "ro")
    machine.mount(read_only, machine.portal, "--bind")


@fault(DEATH, alone=True)
def state_disk_read_only(machine: Machine) -> None:
    """The kernel does this after a disk error. Only a reboot ends it."""
    state = str(machine.gateway.state)
    run(["sync", "--file-system", state])
    run(["mount", "-o", "remount,abort", state])
    machine.on_undo(machine.hotel.power_on, machine.gateway)
    machine.on_undo(machine.hotel.cut_power, machine.gateway)


@fault(IMPAIRMENT)
def store_full(machine: Machine) -> None:
    """Another program's log fills it."""
    _fill(machine, machine.gateway.state)


@fault(INVISIBLE_TO_BUYERS, traits=Trait.BREAKS_DATABASE)
def disk_full(machine: Machine) -> None:
    """The same on the disk of the database and the shared files."""
    _fill(machine, machine.gateway.directory)


@fault(HARMLESS)
def backup_disk_mounted(machine: Machine) -> None:
    machine.mount("hsmx-lab", _make_spare_directory(machine), "-t", "tmpfs", "-o", "size=1m")


# The way of the files


@fault(IMPAIRMENT, role="active")
def authorized_keys_replaced(machine: Machine) -> None:
    """Configuration management removes the keys that it does not know."""
    keys = machine.gateway.state / ".ssh" / "authorized_keys"
    machine.on_undo(keys.write_text, keys.read_text())
    keys.write_text("# Managed centrally.\n")
    _end_ssh_sessions(machine)


@fault(IMPAIRMENT, role="active")
def home_opened_to_all(machine: Machine) -> None:
    """sshd trusts no keys in a home directory that others can write to."""
    machine.chmod(machine.gateway.state, 0o777)
    _end_ssh_sessions(machine)


def _fill(machine: Machine, directory: Path) -> None:
    log = directory / "debug.log"
    machine.on_undo(machine.start_programs)
    machine.on_undo(log.unlink)
    with log.open("wb") as file, contextlib.suppress(OSError):
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(log).total)


def _end_ssh_sessions(machine: Machine) -> None:
    """Let the other gateway log in again, as it must some day. An open session would outlive the change."""
    for pid, title in machine.gateway.namespace.processes().items():
        if title.startswith("sshd") and ": hsmx-cluster" in title:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)


def _change_mode_of_page(machine: Machine, mode: int) -> None:
    """Set a mode for good: it is a write like any other, which the other gateway must get."""
    (machine.portal / machine.page).chmod(mode)
    machine.modes[machine.page] = mode


def _make_spare_directory(machine: Machine) -> Path:
    path = Path(tempfile.mkdtemp(prefix="spare-", dir=machine.gateway.directory))
    path.chmod(0o755)
    return path


def _move_and_link(machine: Machine, path: Path) -> None:
    target = _make_spare_directory(machine) / path.name
    with machine.guests.uploads_paused:
        path.rename(target)
        path.symlink_to(target)
        os.lchown(path, WEB_UID, GROUP)

    def move_back() -> None:
        with machine.guests.uploads_paused:
            if path.is_symlink():
                path.unlink()
                target.rename(path)

    machine.on_undo(move_back)


def _copy(source: Path, target: Path) -> None:
    """Copy with owners and modes. The agent's own folders are left out, because they change meanwhile."""
    run(["rsync", "--archive", "--exclude=.hsmx-*", f"{source}/", f"{target}/"])
