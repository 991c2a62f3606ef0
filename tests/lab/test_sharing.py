"""One wheel brings this version, and a release that shares more."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from sample_app.lab import Gateway, Lab, form
from sample_app.lab.privileges import REPOSITORY
from tests.support.waiting import wait_until

from ..compatibility.installation import Installation, extract_last_release
from .hotel import alarms, connect, needs_postgres, put, wait_for_ready_pair
from .stand_ins import service_manager

pytestmark = needs_postgres
FIRMWARE = Path(__file__).with_name("sharing_firmware.py")


@pytest.fixture
def released() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="sharing-") as directory:
        os.chmod(directory, 0o755)  # the gateways' users read it
        yield extract_last_release(Path(directory))


@pytest.fixture
def lab(released: Path) -> Iterator[Lab]:
    shutil.copy(FIRMWARE, released)
    lab = Lab(app=f"{FIRMWARE.stem}:create_app", postgres=True)
    for gateway in lab.gateways:
        gateway.environment |= {"PYTHONPATH": str(released.parent / gateway.name), "RELEASE": "1"}
        Installation(gateway).begin(released)
    with lab:
        for gateway in lab.gateways:
            gateway.declare_files(portal=[], photos=[])
            gateway.postgres_in_place().start()
            with connect(gateway) as connection:
                connection.execute("CREATE TABLE sale (id int PRIMARY KEY); CREATE TABLE plate (name text PRIMARY KEY)")
        lab.start()
        form(lab)
        yield lab


def install(lab: Lab, source: Path, release: str) -> None:
    """Install on the passive gateway, and then on the active one without a failover."""
    active = wait_for_ready_pair(lab)
    for gateway in (lab.other(active), active):
        Installation(gateway).install(source)
        gateway.environment["RELEASE"] = release
        gateway.stop_web()
        gateway.start_web()
        with service_manager(gateway):
            gateway.call("restart", within_s=60)
        assert wait_for_ready_pair(lab) is active


def read_own_data(gateway: Gateway) -> list[str]:
    with connect(gateway) as connection:
        plates = [name for (name,) in connection.execute("TABLE plate")]
    return plates + [path.stem for pattern in ("photos/*.jpg", "portal/*.pdf") for path in gateway.files.glob(pattern)]


def wait_for_question(lab: Lab) -> None:
    counts = "(gateway-a: 1, gateway-b: 1)"
    for gateway in lab.gateways:
        wait_until(lambda gateway=gateway: "kept_local" in alarms(gateway))  # type: ignore[misc]
        status = gateway.call("status")
        [text] = [alarm["text"] for alarm in status["alarms"] if alarm["key"] == "kept_local"]
        assert f"photos/ {counts}, portal/ {counts}, plate {counts}" in text
        assert status["verdict"]["state"] != "protected"
        assert read_own_data(gateway) == [gateway.name] * 3


def test_local_data_outlasts_an_upgrade_and_the_way_back_until_one_answer(lab: Lab, released: Path) -> None:
    assert wait_for_ready_pair(lab) is lab.a
    for gateway in lab.gateways:
        with connect(gateway) as connection:
            connection.execute("INSERT INTO plate VALUES (%s)", (gateway.name,))
        put(gateway.files / "photos" / f"{gateway.name}.jpg", b"photo")
        put(gateway.files / "portal" / f"{gateway.name}.pdf", b"menu")
    install(lab, REPOSITORY, "2")
    wait_for_question(lab)
    put(lab.a.files / "portal" / "index.html", b"still shared")
    wait_until((lab.b.files / "portal" / "index.html").exists)

    install(lab, released, "1")
    assert [read_own_data(gateway) for gateway in lab.gateways] == [["a"] * 3, ["b"] * 3]
    install(lab, REPOSITORY, "2")
    wait_for_question(lab)

    assert lab.a.cli("share", "--from", lab.b.node_name)["chosen"]["gateway"] == lab.b.node_name
    wait_until(lambda: read_own_data(lab.a) == ["b"] * 3, lambda: f"{read_own_data(lab.a)}, {alarms(lab.a)}")
    assert wait_for_ready_pair(lab) is lab.b
    wait_until(lambda: lab.b.call("status")["verdict"]["state"] == "protected")
    assert {path.name for path in lab.a.state.glob("files/aside/*/*/a.*")} == {"a.jpg", "a.pdf"}
    assert "public.plate" in str(lab.a.call("aside"))
