"""A machine for ``flask cluster setup``: its files are in a directory, its programs and its PostgreSQL are models."""

import grp
import json
import os
import pwd
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from ipaddress import ip_interface
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from click.testing import Result
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.core.linux import file_io
from flask_hsmx_cluster.core.linux.nftables import ToolFailed
from flask_hsmx_cluster.core.web.state import EXTENSION_KEY, AppState
from flask_hsmx_cluster.errors import Finding
from flask_hsmx_cluster.installation import checks, links, machine, setup, unit, web_app
from flask_hsmx_cluster.installation.processes import Process
from flask_hsmx_cluster.replication.prepare.prepare import PreparationResult
from flask_hsmx_cluster.replication.scope.scope import Scope
from tests.web import real_agent
from tests.web.control_socket import listen
from tests.web.real_agent import Scene, borrow
from tests.web.replies import CODE, INVITED, PREVIEWED, make_joined

WEB_UID = 990
SCOPE = Scope().to_json()
AGENT_GID = 991


class FakeMachine:
    """Counts the moments before and after each change, and can press Ctrl-C at one of them."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch, stack: ExitStack, **keys: object) -> None:
        self.root = root
        self._stack = stack
        self.use_agent(real_agent.stay_standalone)
        self.devices: dict[str, dict[str, Any]] = {}
        self.add_device("lan0", "10.0.0.1/24")
        self.add_device("sync0")
        self.add_device("back0")
        self.write("etc/network/interfaces", "source /etc/network/interfaces.d/*\n\niface lan0 inet static\n")
        self.changes: list[str] = []
        #: What the cluster was created or joined with, and what differs in its readiness after a join.
        self.formed_with: dict[str, Any] | None = None
        self.readiness: dict[str, Any] = {}
        self.moments = 0
        self.interrupt_at: int | None = None
        self.agent_runs = False
        self.has_user = False
        self.has_acls = True
        self.web_in_group = False
        self.web_has_group = False
        self.database = "unprepared"
        self.has_app_group = False
        self.conntrackd = "disabled"
        self.findings: dict[str, list[Finding]] = {}
        #: The destination of the route that leads to any other network, or empty.
        self.route = ""
        self._replace_system(monkeypatch)
        self._app = Flask("firmware")
        self._app.config.update(
            HSMX_CLUSTER_STATE_DIR=str(root),
            HSMX_CLUSTER_FIRMWARE_VERSION="6.0",
            HSMX_CLUSTER_ALLOWED_UIDS=[WEB_UID],
            **keys,
        )
        HSMXCluster(self._app, permission=lambda _action: True)
        state = self._app.extensions[EXTENSION_KEY]
        self._app.extensions[EXTENSION_KEY] = replace(
            state, agent_config=lambda: replace(state.agent_config(), scope=SCOPE)
        )

    def setup(self, options: str, typed: str = "") -> Result:
        return self._app.test_cli_runner().invoke(args=["cluster", "setup", *options.split()], input=typed)

    def add_device(self, name: str, *addresses: str, **details: str) -> None:
        entry = {"ifname": name, "ifindex": len(self.devices) + 2, "flags": [], "addr_info": [], **details}
        self.devices[name] = entry
        for address in addresses:
            self.add_address(name, address)

    def add_address(self, name: str, address: str) -> None:
        parsed = ip_interface(address)
        scope = "link" if parsed.is_link_local else "global"
        self.devices[name]["addr_info"].append(
            {"local": str(parsed.ip), "prefixlen": parsed.network.prefixlen, "scope": scope}
        )

    def write(self, path: str, text: str) -> None:
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def use_agent(self, scene: Scene) -> None:
        """Answer with the agent of a scene. Forming only changes the scene, because it would take a second."""
        self.agent = self._stack.enter_context(borrow(scene))
        self.agent.dictate(create=self._create, join=self._join, join_preview=PREVIEWED, pairing_code=INVITED)

    def _create(self, settings: dict[str, Any]) -> dict[str, Any]:
        self.use_agent(real_agent.create_cluster)
        self.formed_with = settings
        return {**INVITED, "revision": 1}

    def _join(self, **arguments: Any) -> dict[str, Any]:
        assert arguments["code"] == CODE
        self.use_agent(real_agent.make_passive)
        self.agent.amend("status", readiness=self.readiness)
        self.formed_with = arguments
        return make_joined()

    def start_agent(self) -> None:
        if not self.agent_runs:
            self._stack.enter_context(listen(self.root / "agent.sock", lambda line: self.agent.answer(line)))
        self.agent_runs = True

    def describe(self) -> dict[str, object]:
        """Return everything that a complete run leaves behind."""
        files = [path for path in (self.root / "etc").rglob("*") if path.is_file()]
        return {
            "files": {str(path.relative_to(self.root)): path.read_text().replace(str(self.root), "") for path in files},
            "devices": self.devices,
            "running": (self.agent_runs, self.web_has_group, self.database),
            "cluster": self.formed_with,
        }

    @contextmanager
    def _change(self, what: str) -> Iterator[None]:
        self._pass_moment()
        yield
        self.changes.append(what)
        self._pass_moment()

    def _pass_moment(self) -> None:
        self.moments += 1
        if self.moments == self.interrupt_at:
            raise KeyboardInterrupt

    def _replace_system(self, monkeypatch: pytest.MonkeyPatch) -> None:
        for name in ("POLKIT", "PPPOE", "PPP_PEER", "SYSCTL", "DHCLIENT_RULES", "UPGRADE_DIRECTORY"):
            monkeypatch.setattr(machine, name, self.root / getattr(machine, name).relative_to("/"))
        for name in ("INSTALLED", "APP_SOCKET", "APP_SERVICE"):
            monkeypatch.setattr(unit, name, self.root / getattr(unit, name).relative_to("/"))
        monkeypatch.setattr(links, "ROOT", self.root)
        monkeypatch.setattr(unit, "SYSTEMD", self.root)
        monkeypatch.setattr(web_app, "read_installed", lambda: None)
        monkeypatch.setattr(setup, "run", self._run)
        monkeypatch.setattr(setup, "database", SimpleNamespace(prepare=self._prepare, check=self._check_database))
        monkeypatch.setattr(setup, "list_processes", self._list_processes)
        monkeypatch.setattr(machine, "write_sysctl", mock.Mock())
        monkeypatch.setattr(file_io, "write", self._as_change(file_io.write, lambda path, *_: f"write {path.name}"))
        monkeypatch.setattr(AppState, "send", self._as_change(AppState.send, _name_changing_request))
        monkeypatch.setattr(checks, "check_peer_endpoint", self._check_web_app)
        monkeypatch.setattr(checks, "STEPS", {key: self._pass(key) for key in checks.STEPS})
        monkeypatch.setattr(os, "geteuid", lambda: 0)
        monkeypatch.setattr(pwd, "getpwuid", lambda _uid: pwd.struct_passwd(("firmware", "", WEB_UID, 0, "", "", "")))
        monkeypatch.setattr(pwd, "getpwnam", self._find_user)
        monkeypatch.setattr(grp, "getgrnam", self._find_group)

    def _pass(self, key: str) -> tuple[str, str, Callable[[checks.Machine], list[Finding] | None]]:
        """Return a check that reports this machine's dictated findings. Only the pair is really checked."""
        return checks.STEPS[key] if key == "pair" else (*checks.STEPS[key][:2], lambda _host: self.findings.get(key))

    def _as_change(self, function: Callable[..., Any], name: Callable[..., str]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            if not (what := name(*arguments)):
                return function(*arguments, **options)
            with self._change(what):
                return function(*arguments, **options)

        return call

    def _run(self, *argv: str, timeout_s: float = 0) -> str:
        match argv:
            case ("ip", "-json", "route", *_):
                if not self.route:
                    raise ToolFailed("Network is unreachable")
                return json.dumps([{"dst": self.route}])
            case ("systemctl", "is-enabled", "conntrackd.service"):
                return self.conntrackd
            case ("ip", "-json", *_):
                return json.dumps(list(self.devices.values()))
            case ("sync",):
                return ""
            case ("systemctl", "show", *_, service):
                return "firmware\n" if service == "firmware.service" else "\n"
            case ("systemctl", "--quiet", "is-active", _):
                if not self.agent_runs:
                    raise ToolFailed("inactive")
                return ""
        with self._change(" ".join(argv)):
            self._run_changing_program(argv)
        return ""

    def _run_changing_program(self, argv: tuple[str, ...]) -> None:
        match argv:
            case ("ifup", "--force", name):
                file = self.root / f"etc/network/interfaces.d/cluster-{name}"
                self.add_address(name, re.findall(r"address (\S+)", file.read_text())[0])
                self._pass_moment()
                self.devices[name]["flags"] = ["UP"]
            case ("ip", "link", "set", "dev", name, "up"):
                self.devices[name]["flags"] = ["UP"]
            case ("useradd", *_):
                assert not self.has_user
                self.has_user = True
            case ("install", *_):
                assert self.has_user
            case _ if "flask_hsmx_cluster.installation.file_access" in argv:
                assert self.has_user
                if not self.has_acls:
                    raise ToolFailed("Cannot open it: the operation is not supported.")
            case ("groupadd", *_):
                assert not self.has_app_group
                self.has_app_group = True
            case ("systemctl", "stop" | "disable" as verb, "conntrackd.service"):
                self.conntrackd = "disabled" if verb == "disable" else self.conntrackd
            case ("usermod", "--append", "--groups", group, _):
                self.web_in_group |= group == machine.USER
            case ("systemctl", "start" | "restart", unit.NAME):
                assert unit.INSTALLED.exists()
                self.start_agent()
            case ("systemctl", "start", unit.APP_SOCKET.name):
                assert unit.APP_SOCKET.exists()
            case ("systemctl", "restart", "firmware.service"):
                self.web_has_group = self.web_in_group
            case ("systemctl", "restart", "postgresql"):
                self.database = "ready"
            case _:
                assert argv[:2] in (("systemctl", "daemon-reload"), ("systemctl", "enable")), argv

    def _prepare(self, *_arguments: object) -> PreparationResult:
        with self._change("prepare PostgreSQL"):
            if self.database == "unprepared":
                self.database = "waits"
        return PreparationResult((), self.database == "waits", mock.Mock())

    def _check_database(self, *_arguments: object) -> list[Finding]:
        return [] if self.database == "ready" else [Finding("database_restart", "It is not ready.", "")]

    def _check_web_app(self, _host: checks.Machine, _address: str, via: str = "") -> list[Finding]:
        return [] if self.web_has_group else [Finding("web_agent", "It cannot reach the agent.", "")]

    def _list_processes(self, uid: int) -> list[Process]:
        groups = frozenset({AGENT_GID} if self.web_has_group else ())
        return [
            Process(1, "gunicorn", groups, "firmware.service", uid),
            Process(2, "job", frozenset(), "cron.service", uid),
        ]

    def _find_user(self, name: str) -> SimpleNamespace:
        if name == machine.USER and not self.has_user:
            raise KeyError(name)
        return SimpleNamespace(pw_uid=54321, pw_gid=0, pw_dir=str(self.root), pw_shell="/bin/sh")

    def _find_group(self, name: str) -> SimpleNamespace:
        if not {machine.USER: self.has_user, machine.APP_GROUP: self.has_app_group}.get(name, True):
            raise KeyError(name)
        return SimpleNamespace(gr_gid=AGENT_GID, gr_mem=["firmware"] if self.web_in_group else [])


def _name_changing_request(_state: AppState, request: Any) -> str:
    return request.wire_name if request.wire_name in ("create", "join", "pairing_code") else ""


@contextmanager
def make_machine(root: Path, **keys: object) -> Iterator[FakeMachine]:
    root.mkdir(exist_ok=True)
    with pytest.MonkeyPatch.context() as monkeypatch, ExitStack() as stack:
        yield FakeMachine(root, monkeypatch, stack, **keys)
