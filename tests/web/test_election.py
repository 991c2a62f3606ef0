"""The extension's copy of the app wins the election of the app's scheduler."""

import fcntl
import socket
import sys
from contextlib import ExitStack

import pytest

from flask_hsmx_cluster.core.agent_config import AgentConfig
from flask_hsmx_cluster.host import election_locks, scheduled_jobs
from flask_hsmx_cluster.installation import checks
from flask_hsmx_cluster.installation.footprint import Footprint
from flask_hsmx_cluster.installation.web_app import WebApp
from flask_hsmx_cluster.testing import SimulatedPair

from .conftest import PREFIX


@pytest.fixture
def win(tmp_path, monkeypatch):
    """Return a function that wins an election in this process, which passes for a command."""
    list_own, pytests = election_locks.list_own, election_locks.list_own()
    monkeypatch.setattr(election_locks, "list_own", lambda: dict(list_own().items() - pytests.items()))
    monkeypatch.setattr(scheduled_jobs, "_is_command", True)
    monkeypatch.setattr(scheduled_jobs, "_released", set())
    monkeypatch.setattr(scheduled_jobs, "_loaded_at", 0.0)
    monkeypatch.chdir(tmp_path)

    def win(kind, name="jobs", flags=fcntl.LOCK_NB):
        if kind in ("flock", "lockf"):
            getattr(fcntl, kind)(stack.enter_context((tmp_path / name).open("w")), fcntl.LOCK_EX | flags)
        elif kind == "port":
            stack.enter_context(socket.socket()).bind(("127.0.0.77", 0))
        else:
            address = f"\0{tmp_path}/{name}" if kind == "abstract" else name
            stack.enter_context(socket.socket(socket.AF_UNIX)).bind(address)

    with ExitStack() as stack:
        yield win


@pytest.mark.parametrize("kind", ["flock", "lockf", "port", "path", "abstract"])
def test_a_lock_is_unheld_once_its_holder_has_resigned(win, kind):
    win(kind)
    (lock,) = scheduled_jobs.list_won_locks()
    assert not election_locks.is_unheld(lock)
    scheduled_jobs.resign()
    assert election_locks.is_unheld(lock)
    assert scheduled_jobs.list_won_locks() == (lock,)


def test_a_shared_lock_is_released_but_is_no_election(win, tmp_path):
    with (tmp_path / "cache").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        scheduled_jobs.resign()
        assert election_locks.is_unheld(f"lock:{file.name}")
        assert not scheduled_jobs.list_won_locks()


@pytest.mark.own_process  # an audit hook cannot be removed
@pytest.mark.parametrize("kind", ["flock", "lockf"])
def test_a_lock_that_the_app_waits_for_is_released_but_is_no_election(win, tmp_path, kind):
    sys.addaudithook(scheduled_jobs.note_awaited_lock)
    win(kind, "start-up", flags=0)
    win(kind, "jobs")
    scheduled_jobs.resign()
    assert election_locks.is_unheld(f"lock:{tmp_path}/start-up")
    assert scheduled_jobs.list_won_locks() == (f"lock:{tmp_path}/jobs",)


@pytest.mark.parametrize("names", [("tmpk_3xw9qz", "tmp0hhu2mna"), ("job-3fa85f64-57ab", "job-c9bf9e57-1685")])
def test_random_names_are_the_same_lock(names):
    assert len({election_locks.generalise(f"lock:/run/{name}") for name in names}) == 1


def test_the_installation_check_gives_the_line_only_if_its_copy_has_won(app, win):
    def list_remedies():
        host = checks.Machine(AgentConfig("/none", "/none", "1"), web=WebApp(footprint=Footprint.take(app)))
        with app.app_context():
            return [finding.remedy for finding in checks.check_firmware(host) if finding.key == "scheduler"]

    assert not list_remedies()
    win("flock")
    assert "FLASK_RUN_FROM_CLI" in list_remedies()[0]


@pytest.mark.slow
def test_the_alarm_stands_while_the_app_answers_and_nobody_is_elected(make_app, win, tmp_path, monkeypatch):
    app = make_app()

    def list_alarms(reports):
        for _ in range(reports):
            app.test_client().head(f"{PREFIX}/peer?seats")
            pair.wait(10)
        return [alarm["remedy"] for alarm in pair.a.status()["alarms"] if alarm["key"] == "scheduler"]

    with SimulatedPair(app, formed=False) as pair:
        win("flock")
        scheduled_jobs.resign()
        assert scheduled_jobs.report_won_locks(app)
        assert not list_alarms(reports=1), "the web server may have been restarting"
        assert "FLASK_RUN_FROM_CLI" in list_alarms(reports=1)[0]
        win("flock")
        assert not list_alarms(reports=1)

        pair.a.call("watch_seats", won=[f"lock:{tmp_path}/worker-100", "tcp:127.0.0.77:40000"])
        win("flock", "worker-200")
        win("port")
        assert not list_alarms(reports=2), "what each process takes for itself is no election"

        pair.a.call("watch_seats", won=[f"lock:{tmp_path}/start-up"])
        assert list_alarms(reports=2)
        monkeypatch.setattr(scheduled_jobs, "_loaded_at", pair.a.machine.scheduler.now)
        assert not list_alarms(reports=1), "the restarted app does not want the lock"
        assert not pair.a.call("watch_seats", won=[f"lock:{tmp_path}/start-up"])["seats"]
