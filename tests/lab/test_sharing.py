"""What is shared through an upgrade from the last release, and the way back."""

import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from sample_app.lab import Gateway, Lab, form
from sample_app.lab.privileges import REPOSITORY
from tests.support.waiting import wait_until

from ..compatibility.installation import Installation, extract_last_release, extract_release, read_releases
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
def first_version(request: pytest.FixtureRequest, released: Path) -> Path:
    """The version with which the pair is formed: the last release, unless the test names another."""
    version = getattr(request, "param", None)
    return extract_release(read_releases()[version], released.with_name(version)) if version else released


@pytest.fixture
def lab(first_version: Path) -> Iterator[Lab]:
    shutil.copy(FIRMWARE, first_version)
    lab = Lab(app=f"{FIRMWARE.stem}:create_app", postgres=True)
    for gateway in lab.gateways:
        gateway.environment |= {"PYTHONPATH": str(first_version.parent / gateway.name), "RELEASE": "1"}
        Installation(gateway).begin(first_version)
    with lab:
        for gateway in lab.gateways:
            gateway.declare_files(portal=[], photos=[])
            gateway.postgres_in_place().start()
            with connect(gateway) as connection:
                connection.execute("CREATE TABLE sale (id int PRIMARY KEY); CREATE TABLE plate (name text PRIMARY KEY)")
                connection.execute("CREATE TABLE minibar (id serial PRIMARY KEY)")
        lab.start()
        form(lab)
        yield lab


def install(lab: Lab, source: Path, release: str, after_each: Callable[[], None] = lambda: None) -> None:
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
        after_each()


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
    assert read_own_data(lab.a) == ["b"] * 3, "the command returns only after the copy"
    assert wait_for_ready_pair(lab) is lab.b
    wait_until(lambda: lab.b.call("status")["verdict"]["state"] == "protected")
    assert {path.name for path in lab.a.state.glob("files/aside/*/*/a.*")} == {"a.jpg", "a.pdf"}
    assert "public.plate" in str(lab.a.call("aside"))


@pytest.mark.parametrize("first_version", ["0.12.0"], indirect=True)  # it has stored such answers
@pytest.mark.parametrize("key", ["", pytest.param("minibar", marks=pytest.mark.thorough)], ids=["no key", "key"])
def test_table_that_an_answer_has_shared_replicates_all_along(lab: Lab, released: Path, key: str) -> None:
    def require_replication() -> None:
        active = wait_for_ready_pair(lab)
        with connect(active) as connection:
            [row] = connection.execute("INSERT INTO minibar DEFAULT VALUES RETURNING id")
        with connect(lab.other(active)) as connection:
            wait_until(lambda: row in connection.execute("TABLE minibar").fetchall(), lambda: str(alarms(active)))
        assert not {"kept_local", "undecided_tables", "scopes_differ"} & {*alarms(lab.a), *alarms(lab.b)}

    wait_for_ready_pair(lab).cli("share", "minibar")
    install(lab, released, "1")
    require_replication()
    for gateway in lab.gateways:
        gateway.environment["HSMX_CLUSTER_SHARED_TABLES"] = key
    install(lab, REPOSITORY, "1", require_replication)
    wait_until(lambda: ("scopes_kept" in alarms(lab.a)) == (not key))

    for gateway in (lab.b, lab.a):
        gateway.cli("leave", "--yes")
        wait_until(lambda gateway=gateway: gateway.role() == "standalone")
    with connect(lab.a) as connection:
        connection.execute("INSERT INTO minibar DEFAULT VALUES")
    form(lab)
    require_replication()
    install(lab, released, "1", require_replication)
