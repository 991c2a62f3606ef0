"""Files on a running pair: the passive gateway pulls what the active one declares, over a real sshd and rsync."""

import mmap
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from sample_app.lab import Gateway, Lab, Namespace, form, wait_for_roles
from sample_app.lab.privileges import GROUP, NO_CAPABILITIES, WEB_UID
from sample_app.lab.sshd import PROGRAM
from tests.support.waiting import wait_until

from .hotel import CLOSE_SSH, put, tree

pytestmark = pytest.mark.skipif(
    not PROGRAM.exists() or shutil.which("rsync") is None, reason="not installed: openssh-server, rsync"
)
COUNT = 30


def shown(gateway: Gateway) -> dict[str, Any]:
    return dict(gateway.call("status")["files"]["trees"][0])


def state(gateway: Gateway) -> str:
    return str(shown(gateway)["state"])


def alarms(gateway: Gateway) -> set[str]:
    return {alarm["key"] for alarm in gateway.call("status")["alarms"]}


def move_behind_link(gateway: Gateway, name: str) -> None:
    """Copy the declared directory, and point the declared path to the copy with a link of the web app's user."""
    subprocess.run(["rsync", "-aAHX", "--exclude=.hsmx-*", f"{tree(gateway)}/", gateway.files / name], check=True)
    link = gateway.files / "link"
    link.symlink_to(name)
    os.lchown(link, WEB_UID, GROUP)
    if not tree(gateway).is_symlink():
        tree(gateway).rename(gateway.files / "former")
    link.rename(tree(gateway))


def why(lab: Lab) -> str:
    return "\n".join(f"{gateway.call('status')['files']}\n{gateway.log('agent')[-1500:]}" for gateway in lab.gateways)


def wait_alike(lab: Lab) -> None:
    wait_until(lambda: all(state(gateway) == "synchronised" for gateway in lab.gateways), lambda: why(lab), 40)


def names(gateway: Gateway) -> set[str]:
    """Return the paths of all files. Unlike ``rglob``, ``os.walk`` bears the directories that a pass removes."""
    paths = (Path(directory, name) for directory, _, files in os.walk(tree(gateway)) for name in files)
    return {str(path.relative_to(tree(gateway))) for path in paths if path.is_file()}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(sync="switch", backup="switch") as lab:
        for gateway in lab.gateways:
            gateway.declare_files(portal=["*.tmp"])
        for number in range(COUNT):
            put(tree(lab.a) / f"page{number}.html", os.urandom(1000 + 100 * number))
        put(tree(lab.b) / "own.html", b"only here")
        put(tree(lab.b) / "page1.html", b"another one")
        put(tree(lab.b) / "server.pem", b"b's certificate")
        lab.start()
        form(lab)
        yield lab


def test_the_first_sync_archives_files_that_only_the_passive_gateway_had(lab: Lab) -> None:
    wait_alike(lab)
    assert names(lab.b) == {f"page{number}.html" for number in range(COUNT)} | {"server.pem"}
    aside = next((lab.b.state / "files" / "aside" / "portal").iterdir())
    assert (aside / "own.html").read_bytes() == b"only here"
    assert (aside / "page1.html").read_bytes() == b"another one"
    wait_until(lambda: "files_aside" in {event["kind"] for event in lab.b.call("events")["events"]})


def test_archived_files_are_listed_and_deleted_from_the_other_gateway(lab: Lab) -> None:
    wait_alike(lab)
    node = lab.b.call("status")["node"]["id"]
    [archive] = lab.a.call("file_archives", node=node)["archives"]
    assert (archive["files"], archive["bytes"]) == (2, len(b"only here" + b"another one"))
    assert lab.a.call("file_archive_delete", node=node, name=archive["name"]) == archive
    assert not Path(archive["path"]).exists()


def test_changed_files_and_new_directories_are_synchronised_automatically(lab: Lab) -> None:
    wait_alike(lab)
    data = os.urandom(3000)
    put(tree(lab.a) / "page2.html", data)
    inside = tree(lab.a) / "images" / "summer"
    inside.mkdir(parents=True)
    put(inside / "a name\nin two lines", b"x")
    (tree(lab.a) / "page3.html").unlink()
    wait_until(lambda: (tree(lab.b) / "page2.html").read_bytes() == data, lambda: why(lab))
    wait_until(lambda: (tree(lab.b) / "images/summer/a name\nin two lines").exists(), lambda: why(lab))
    wait_until(lambda: not (tree(lab.b) / "page3.html").exists(), lambda: why(lab))
    wait_alike(lab)
    jobs = {job["name"]: job for job in lab.b.call("status")["jobs"]}
    assert {"files: changes", "files: full pass"} <= set(jobs)
    assert all(jobs[name]["last_run_s"] is not None for name in ("files: changes", "files: full pass"))


def test_private_files_that_the_app_makes_with_tempfile_are_synchronised(lab: Lab) -> None:
    script = f"""
import os, tempfile
folder = tempfile.mkdtemp(".bak", dir="{tree(lab.a)}")
with tempfile.NamedTemporaryFile(dir=folder, delete=False) as file:
    file.write(b"logo")
os.replace(file.name, folder + "/logo.png")
os.replace(folder, "{tree(lab.a)}/theme")"""
    subprocess.run(lab.a._command(WEB_UID, NO_CAPABILITIES, sys.executable, "-c", script), check=True)
    wait_until((tree(lab.b) / "theme" / "logo.png").exists, lambda: why(lab), 40)
    wait_alike(lab)
    assert (tree(lab.b) / "theme" / "logo.png").stat().st_mode & 0o777 == 0o660


def test_file_that_stays_open_is_synchronised_after_each_write(lab: Lab) -> None:
    copy = tree(lab.b) / "leases"
    with (tree(lab.a) / "leases").open("w+b", buffering=0) as file:
        file.write(b"first")
        wait_until(lambda: copy.exists() and copy.read_bytes() == b"first", lambda: why(lab))
        with mmap.mmap(file.fileno(), 0) as mapped:
            for text in (b"again", b"third"):  # neither length nor times tell of the last one
                mapped[:] = text
                wait_until(lambda: copy.read_bytes() == mapped[:], lambda: why(lab))
            wait_alike(lab)


def test_excluded_and_unsafe_files_are_not_synchronised(lab: Lab) -> None:
    wait_alike(lab)
    expected = tree(lab.a)
    for name in ("Key.PEM", "licence.txt", "x.tmp", "id_rsa", "site.p12"):
        put(expected / name, b"secret")
    (expected / "backup").mkdir()
    put(expected / "backup" / "today", b"secret")
    (expected / "passwd").symlink_to("/etc/passwd")
    (expected / "way").symlink_to("backup")
    os.mkfifo(expected / "pipe")
    put(expected / "tool", b"#!/bin/sh")
    (expected / "tool").chmod(0o6755)
    (expected / "later").mkdir()  # links make no noise: they are counted when the whole is looked at
    put(expected / "last", b"last")
    os.link(expected / "last", expected / "again")
    wait_until(lambda: {"last", "tool", "again"} <= names(lab.b), lambda: why(lab))
    wait_alike(lab)
    for name in names(lab.b):
        with suppress(FileNotFoundError):  # a temporary file of a pass
            assert b"secret" not in (tree(lab.b) / name).read_bytes(), name
    assert not (tree(lab.b) / "passwd").is_symlink()
    assert not (tree(lab.b) / "pipe").exists()
    assert (tree(lab.b) / "tool").stat().st_mode & 0o7000 == 0
    assert (tree(lab.b) / "server.pem").read_bytes() == b"b's certificate"
    wait_until(lambda: shown(lab.a)["left_out"] == 3, lambda: why(lab))


def test_blocked_file_sync_port_raises_an_alarm_until_the_changed_file_arrives(lab: Lab) -> None:
    wait_alike(lab)
    rules = "table ip closed { chain input { type filter hook input priority 0; tcp dport 22 reject; }; }"
    lab.a.namespace.run("nft", "-f", "-", stdin=rules)
    try:
        put(tree(lab.a) / "page0.html", b"the new prices")
        wait_until(lambda: "files_failed_portal" in alarms(lab.b), lambda: why(lab))
    finally:
        lab.a.namespace.run("nft", "delete table ip closed")
    wait_until(lambda: (tree(lab.b) / "page0.html").read_bytes() == b"the new prices", lambda: why(lab))
    wait_until(lambda: "files_failed_portal" not in alarms(lab.b), lambda: why(lab))


def test_the_peers_ssh_key_can_only_pull_files(lab: Lab) -> None:
    wait_alike(lab)
    key = lab.b.state / "files" / "key"
    hosts = lab.b.state / "files" / "known_hosts"
    options = [f"UserKnownHostsFile={hosts}", "BatchMode=yes", "IdentitiesOnly=yes", "GlobalKnownHostsFile=/dev/null"]
    ssh = ["ssh", "-F", "none", "-i", str(key), *(f"-o{option}" for option in options)]
    host = lab.a.address("sync0").split("/")[0]

    def run(where: Namespace, *command: str) -> str:
        argv = where.command("sh", "-c", '"$@" < /dev/null 2>&1 || true', "sh", *command)
        return subprocess.run(argv, capture_output=True, text=True, timeout=30).stdout

    assert "@RSYNCD" in run(lab.b.namespace, *ssh, f"hsmx-cluster@{host}", "id"), "rsync, whatever is asked for"
    out = lab.b.directory / "stolen"
    for options in (["-rL"], ["-r", "--copy-unsafe-links"]):
        run(lab.b.namespace, "rsync", *options, "-e", " ".join(ssh), f"hsmx-cluster@{host}::portal/", f"{out}/")
        assert not (out / "passwd").exists()
    run(lab.b.namespace, "rsync", "-r", "-e", " ".join(ssh), f"hsmx-cluster@{host}::portal/way/", f"{out}/")
    assert not (out / "today").exists(), "no link leads to what is never sent"
    run(lab.b.namespace, "rsync", "-r", "-e", " ".join(ssh), f"hsmx-cluster@{host}::portal/", f"{out}/")
    assert (out / "last").exists()
    assert not (out / "Key.PEM").exists()
    assert not (out / "backup").exists()
    put(lab.b.directory / "evil", b"evil")
    run(lab.b.namespace, "rsync", "-e", " ".join(ssh), str(lab.b.directory / "evil"), f"hsmx-cluster@{host}::portal/")
    assert not (tree(lab.a) / "evil").exists()
    login = f"hsmx-cluster@{lab.a.address('lan0').split('/')[0]}"
    ssh = [part.replace(str(hosts), "/dev/null") for part in ssh] + ["-oStrictHostKeyChecking=no"]
    stranger = run(lab.client, *ssh, login)
    assert "@RSYNCD" not in stranger and "Permission denied" in stranger, "from the other gateway's addresses only"


def test_mass_deletions_wait_for_approval(lab: Lab) -> None:
    wait_alike(lab)
    before = names(lab.b)
    gone = {f"page{number}.html" for number in range(4, 24)}
    for name in gone:
        (tree(lab.a) / name).unlink()
    put(tree(lab.a) / "new.html", b"new")
    wait_until(lambda: state(lab.b) == "asks", lambda: why(lab))
    wait_until(lambda: (tree(lab.b) / "new.html").exists(), lambda: why(lab))
    left = gone & names(lab.b)
    assert len(left) >= len(gone) - len(before) // 5, "a pass in the midst of it deletes a fifth at most"
    wait_until(lambda: shown(lab.b)["asks"] >= len(left), lambda: why(lab))
    for gateway, key in ((lab.b, "files_asks_portal"), (lab.a, "peer_files_asks_portal")):
        wait_until(lambda: key in {alarm["key"] for alarm in gateway.call("status")["alarms"]}, lambda: why(lab))  # noqa: B023
    assert lab.b.cli("files", "allow-deletions", "portal")["allowed"] >= len(left)
    wait_until(lambda: not gone & names(lab.b), lambda: why(lab))
    wait_alike(lab)


def test_renamed_folder_needs_no_approval(lab: Lab) -> None:
    (tree(lab.a) / "summer").mkdir()
    (tree(lab.a) / "summer").chmod(0o2775)
    for number in range(120):
        put(tree(lab.a) / "summer" / str(number), b"photo %d" % number)
    wait_until(lambda: len(list(tree(lab.b).glob("summer/[0-9]*"))) == 120, lambda: why(lab))
    (tree(lab.a) / "summer").rename(tree(lab.a) / "winter")
    wait_until(lambda: not (tree(lab.b) / "summer").exists(), lambda: why(lab))
    wait_alike(lab)


def test_file_sync_uses_the_backup_link_and_reverses_after_a_failover(lab: Lab) -> None:
    wait_alike(lab)
    lab.faults.pull(lab.a, "sync")
    try:
        put(tree(lab.a) / "page1.html", b"over the backup link")
        copy = tree(lab.b) / "page1.html"
        wait_until(lambda: copy.read_bytes() == b"over the backup link", lambda: why(lab), 60)
        wait_until(lambda: shown(lab.b)["last"]["host"] == lab.a.address("backup0").split("/")[0], lambda: why(lab))
    finally:
        lab.faults.plug(lab.a, "sync")
    wait_alike(lab)
    wait_for_roles(lab)
    lab.a.call("failover")
    wait_for_roles(lab, lab.b)
    put(tree(lab.b) / "page1.html", b"the other way")
    wait_until(lambda: (tree(lab.a) / "page1.html").read_bytes() == b"the other way", lambda: why(lab), 60)
    wait_alike(lab)


def test_permission_changes_are_synced_to_files_that_the_local_web_app_created_earlier(lab: Lab) -> None:
    active = wait_for_roles(lab, lab.b)
    (tree(active) / "page0.html").chmod(0o750)
    copy = tree(lab.a) / "page0.html"
    wait_until(lambda: copy.stat().st_mode & 0o7777 == 0o770, lambda: why(lab))
    wait_alike(lab)


def test_one_paste_opens_the_closed_and_read_only_folders_of_a_theme_that_root_has_unpacked(lab: Lab) -> None:
    wait_for_roles(lab, lab.b)
    for gateway in lab.gateways:  # the passive gateway has the theme from its own time as the active one
        (tree(gateway) / "summer/lang").mkdir(parents=True)
    page = tree(lab.b) / "summer/lang/page"
    page.touch(0o600)
    page.write_text("fr")
    for gateway in lab.gateways:
        (tree(gateway) / "summer/lang").chmod(0o700)
        (tree(gateway) / "summer").chmod(0o555)

    def list_commands(gateway: Gateway) -> set[str]:
        return {alarm["remedy"].partition("run as root: ")[2] for alarm in gateway.call("status")["alarms"]} - {""}

    for gateway in (lab.b, lab.a):
        wait_until(partial(list_commands, gateway), lambda: why(lab), 60)
        [command] = list_commands(gateway)
        subprocess.run(["sh", "-c", command], check=True)
    wait_until(lambda: (tree(lab.a) / "summer/lang/page").exists(), lambda: why(lab), 60)
    wait_alike(lab)
    wait_until(lambda: not any(map(list_commands, lab.gateways)), lambda: why(lab))


def test_file_sync_continues_after_the_directory_is_replaced_by_a_symlink(lab: Lab) -> None:
    active = wait_for_roles(lab)
    for gateway in lab.gateways:
        move_behind_link(gateway, "first")
    put(tree(active) / "linked", b"behind a link")
    wait_until((tree(lab.other(active)) / "linked").exists, lambda: why(lab))
    wait_alike(lab)


def test_older_firmware_uses_an_rsync_daemon_only_while_ssh_cannot_connect(lab: Lab) -> None:
    for gateway in lab.gateways:
        gateway.environment["HSMX_CLUSTER_FIRMWARE_VERSION"] = "5.2.02" if gateway is lab.a else "5.2.03"
        gateway.stop_web()
        gateway.signal_agent(signal.SIGTERM)
        gateway.start_web()
        gateway.start_agent()
        gateway.wait_until_ready()
    active = wait_for_roles(lab)
    other = lab.other(active)
    wait_alike(lab)
    assert {gateway.call("status")["files"]["way"] for gateway in lab.gateways} == {"ssh"}
    assert not active.namespace.run("ss", "-Hltn", "sport = :873")
    active.namespace.run("nft", CLOSE_SSH)
    move_behind_link(active, "second")
    put(tree(active) / "old", b"over 873")
    wait_until(lambda: (tree(other) / "old").exists(), lambda: why(lab), 90)
    wait_alike(lab)
    assert other.call("status")["files"]["way"] == "rsync"
    assert "files_unencrypted" in alarms(other)
    listening = active.namespace.run("ss", "-Hltn", "sport = :873").splitlines()
    assert {line.split()[3] for line in listening} == {
        f"{active.address(port).split('/')[0]}:873" for port in ("sync0", "backup0")
    }
    denied = other.namespace.command("rsync", f"rsync://{active.address('sync0').split('/')[0]}/portal/")
    done = subprocess.run(denied, capture_output=True, text=True, env={"RSYNC_PASSWORD": "x", "PATH": os.defpath})
    assert done.returncode and "auth failed" in done.stderr.lower(), done.stderr
    active.namespace.run("nft", "delete table inet closed")
    wait_until(lambda: not active.namespace.run("ss", "-Hltn", "sport = :873"), lambda: why(lab), 60)
    assert other.call("status")["files"]["way"] == "ssh"
