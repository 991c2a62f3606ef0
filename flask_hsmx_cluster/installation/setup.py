"""Plans and runs the steps of ``flask cluster setup``.

No step records its progress. Each one looks at the machine and does what is missing, so a second run continues where
the first one was interrupted.
"""

import grp
import os
import pwd
import shlex
import sysconfig
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import ip_address, ip_interface
from pathlib import Path

from ..config import Config
from ..core.agent_config import AgentConfig
from ..core.i18n.formats import strip_prefix_length
from ..core.linux.clock import wait_until
from ..core.linux.nftables import ToolFailed, run
from ..core.node.api import GetStatus
from ..core.rpc.http_client import parse_address
from ..core.settings import model
from ..core.settings.json_form import LinkEndJson, NodeJson, VirtualIPJson
from ..core.settings.model import LinkKind
from ..core.values import Address
from ..errors import AgentUnavailable, ChecksFailed, ClusterError, Finding, RequestRefused
from ..membership import api
from ..membership.cli import build_first_settings
from ..membership.local_by_name import find_local_by_name
from ..replication import api as replication_api
from ..replication import commands as database
from ..replication.config import CREDENTIALS
from ..settings import rules
from ..settings.api import GetSettings, ListPeerPorts
from ..settings.client import ClusterMemberSettings, Send, get_peer_id, get_settings_if_clustered
from ..startup.loader import is_start_untested
from . import checks, comparison, environment_file, file_access, links, machine, unit
from .processes import find_entry, list_processes
from .web_app import NO_USER_SITE, WebApp

#: How long a restarted program may take to answer, and a new pair to become ready, in seconds.
ANSWER_TIMEOUT_S = 30.0
READY_TIMEOUT_S = 60.0
_RESTART_TIMEOUT_S = 180.0
_FILES_TIMEOUT_S = 1800.0
#: Stands for this gateway's id in the checks that run before there is an agent.
_ANY_NODE_ID = "0" * 32
#: Debian starts this unit with the package. It would log every connection.
_CONNTRACKD = "conntrackd.service"
#: The findings that the steps mend.
_MENDED = (
    "database_access",
    "database_not_listening",
    "database_restart",
    "database_role",
    "database_setting",
    "database_tls",
)


@dataclass(frozen=True)
class Options:
    """What the operator asks for.

    :param virtual_ips: those of the cluster to create. Empty on the gateway that joins.
    :param peer: the address of the gateway to join. Empty on the gateway that creates the cluster.
    :param site: the values of the agent's unit.
    :param web: the circumstances in which the app is loaded.
    """

    ends: Mapping[LinkKind, LinkEndJson]
    virtual_ips: Sequence[VirtualIPJson]
    peer: str
    site: unit.Site
    pppoe: bool
    web: WebApp


@dataclass(frozen=True)
class Step:
    """One step: what it is going to do, and a function that does it and yields what it has done."""

    title: str
    plan: Sequence[str]
    run: Callable[[], Iterator[str]]


class Setup:
    """Makes this machine a gateway of a cluster.

    :param approve_join: is shown both gateways' data before this gateway's is replaced. It raises to prevent that.
    """

    def __init__(
        self,
        options: Options,
        config: Config,
        agent_config: AgentConfig,
        send: Send,
        approve_join: Callable[[api.JoinPreview], None],
    ) -> None:
        self._options = options
        self._config = config
        self._agent_config = agent_config
        self._send = send
        self._approve_join = approve_join
        self._link_addresses = [strip_prefix_length(end["address"]) for end in options.ends.values()]
        self._host = checks.Machine(agent_config, web=options.web, planned_links=self._link_addresses)
        #: What the operator must know or do before the steps run. ``plan`` finds it.
        self.findings: list[Finding] = []
        #: The other gateway's pairing code. The caller sets it after planning, if ``needs_code``.
        self.code = ""
        self.needs_code = False
        #: The results: a code for the other gateway, the warnings of the join, and the final check.
        self.invitation: api.PairingCode | None = None
        self.warnings: list[Finding] = []
        self.report: list[checks.CheckResult] = []

    def plan(self) -> list[Step]:
        """Return the steps. It changes nothing.

        :raises ClusterError: the options do not fit this machine, or the cluster that it is in.
        """
        machine.require_root()
        if not unit.SYSTEMD.is_dir():
            raise RequestRefused("Setup needs systemd.", "Start `flask cluster agent` yourself, then create or join.")
        check = Step("Check", ["Check the installation."], self._check)
        files = (*self._options.web.files, *self._options.site.environment_files)
        self.findings = list(environment_file.check_byte_order_marks(files))
        if machine.is_member(self._config):
            return [*self._plan_for_member(), check]
        self.findings += self._compare_with_running_app()
        _stop_if_blocked(self.findings, "Setup does not see the app as it runs. Nothing was changed.")
        self.findings += self._check_beforehand()
        link_plans = self._plan_links()
        file_steps = list(self._plan_files())
        _stop_if_blocked(self.findings, "This gateway is not ready for the setup. Nothing was changed.")
        self.needs_code = bool(self._options.peer)
        return [
            Step("Network", [link.describe() for link in link_plans], partial(_set_addresses, link_plans)),
            *file_steps,
            self._plan_agent(),
            *self._plan_replication(),
            self._plan_web_app(),
            self._plan_forming(),
            check,
        ]

    def _compare_with_running_app(self) -> Iterator[Finding]:
        was_told = bool(self._options.site.environment_files or unit.list_environment_files())
        yield from comparison.check_circumstances(self._options.web, self._agent_config, was_told)
        if not self._config.unshared_database:
            yield from comparison.check_replication(self._options.web, self._agent_config)

    def _check_beforehand(self) -> Iterator[Finding]:
        """Yield those findings of ``flask cluster check`` that can be known now, and that no step mends."""
        for step in checks.run_checks(self._host, ("database", "packages", "firmware")):
            for finding in step.findings:
                if finding.key not in _MENDED and not finding.remedy.startswith(checks.INSTALL):
                    # PostgreSQL is judged again once it is prepared.
                    yield replace(finding, blocking=False) if step.key == "database" else finding
        present = {str(each.ip) for device in links.read_devices(run) for each in device.addresses}
        via = self._sync_address if self._sync_address in present else checks.STAND_IN_ADDRESS
        # A server that listens only on the link may not be reachable yet, so this is a warning.
        for finding in checks.check_peer_endpoint(self._host, self._sync_address, via=via):
            if finding.key != "web_agent":
                yield replace(finding, blocking=False)

    @property
    def _sync_address(self) -> str:
        return strip_prefix_length(self._options.ends["sync"]["address"])

    # ---- a gateway that is in a cluster already ----

    def _plan_for_member(self) -> Iterator[Step]:
        """Plan what an interrupted run may have left. A member may serve guests, so nothing is restarted."""
        try:
            current = get_settings_if_clustered(self._send(GetSettings()))
        except AgentUnavailable:
            current = None
        if current is None:
            raise RequestRefused(
                "This gateway is in a cluster, but its agent does not answer.",
                "Start it: systemctl start hsmx-cluster-agent",
            )
        self._require_same_cluster(current)
        site = self._options.site
        has_changed = self._options.web.service and not self._options.web.is_installed(site.command)
        if self._options.pppoe or site.environment_files or has_changed:
            yield Step("Agent", [f"Update {unit.NAME}."], self._update_agent)
        if peer := _get_peer_name(current):
            plan = f"Keep the cluster with {peer}. It is formed already."
        else:
            plan = "Keep the cluster, which exists already. Print a new pairing code, which replaces the last one."
        yield Step("Cluster", [plan], self._form)

    def _require_same_cluster(self, current: ClusterMemberSettings) -> None:
        """Refuse options that ask for something else than the cluster that this gateway is in."""
        options = self._options
        if options.peer and not self._is_peer(current):
            raise RequestRefused(
                f"This gateway is in a cluster already, and {options.peer} is not known as its other gateway.",
                "To join another cluster, first run: flask cluster leave",
            )
        settings = model.from_dict(current["settings"])
        node_id = current["node_id"]
        ends = {link.kind: link.ends[node_id] for link in settings.links if node_id in link.ends}
        asked = model.from_dict(
            build_first_settings({"node_id": node_id, "name": ""}, options.virtual_ips, options.ends, {})
        )
        differences = [f"{link.kind} link" for link in asked.links if ends.get(link.kind) != link.ends[node_id]]
        if options.virtual_ips and set(asked.virtual_ips) != set(settings.virtual_ips):
            differences.append("virtual IP")
        if differences:
            raise RequestRefused(
                f"This gateway is in a cluster already, with another {' and '.join(differences)}.",
                "Change them with `flask cluster settings`, or first run: flask cluster leave",
            )

    def _parse_peer(self) -> Address:
        host, _port = parse_address(self._options.peer, self._agent_config.http_port)
        return ip_address(host)

    def _is_peer(self, current: ClusterMemberSettings) -> bool:
        """Return whether ``--join`` names the other gateway of this cluster."""
        peer_id = get_peer_id(current)
        if not peer_id:
            return False
        wanted = self._parse_peer()
        addresses = [link["ends"][peer_id]["address"] for link in current["settings"]["links"]]
        with suppress(ClusterError):
            addresses += [address for port in self._send(ListPeerPorts())["ports"] for address in port["addresses"]]
        return any(ip_interface(address).ip == wanted for address in addresses)

    # ---- network ----

    def _plan_links(self) -> list[links.LinkPlan]:
        """Plan the links' addresses, and check the options against the interfaces as they will be."""
        options = self._options
        for virtual_ip in options.virtual_ips:
            links.require_plausible_prefix(ip_interface(virtual_ip["address"]))
        shared = [virtual_ip["port"] for virtual_ip in options.virtual_ips]
        plans, devices = links.plan_links(list(options.ends.values()), links.read_devices(run), shared)
        ports = [device.as_port() for device in devices]
        node = NodeJson(node_id=_ANY_NODE_ID, name=self._config.node_name)
        settings = model.from_dict(build_first_settings(node, options.virtual_ips, options.ends, {}))
        if options.peer:
            self.findings += links.check_peer(self._parse_peer(), devices, run)
            findings = [
                finding
                for link in settings.links
                for finding in rules.check_link_end_before_joining(
                    ports, node["name"], link.kind, link.ends[_ANY_NODE_ID]
                )
            ]
        else:
            findings = rules.check(settings, {_ANY_NODE_ID: ports})
        _stop_if_blocked(findings)
        return plans

    # ---- files ----

    def _plan_files(self) -> Iterator[Step]:
        """This comes before the agent starts, because its unit can open only those directories that exist."""
        agent = self._options.site.account("User")
        directories = {Path(tree.path).resolve(): tree for tree in self._config.files.trees}
        if not directories or agent in ("", "root"):
            return
        web = self._options.web
        web_uid = web.uid or next(filter(None, self._config.allowed_uids), 0)
        commands = [
            command
            for path, tree in directories.items()
            for command in file_access.list_commands(
                path, tree.exclude, agent, web_uid, web.read_umask(), web.read_gid(), tree.include
            )
        ]
        plan = [
            f"Let the user {agent} read and write the shared files:",
            *(f"  {shlex.join(each)}" for each in commands),
        ]
        yield Step("Files", plan, partial(self._grant_file_access, agent, commands))

    def _grant_file_access(self, agent: str, commands: Sequence[Sequence[str]]) -> Iterator[str]:
        installer = machine.Installer(self._config, run)
        if agent == machine.USER:
            installer.make_user()
        yield from (f"{what}: {now}" for what, now in installer.changes)
        for command in commands:
            try:
                run(*command, timeout_s=_FILES_TIMEOUT_S)
            except ToolFailed as error:  # a file system without ACLs may be open to the agent all the same
                yield f"Give {agent} access to the shared files in another way. This has failed: {error.message}"
            else:
                yield shlex.join(command)

    # ---- agent ----

    def _plan_agent(self) -> Step:
        plan = [f"Install and start {unit.NAME}, as the user {self._options.site.account('User') or 'root'}."]
        plan += _describe_loading(self._options.web)
        if self._must_stop_conntrackd():
            plan.append(f"Stop and disable {_CONNTRACKD}, because the agent starts its own conntrackd.")
        if self._options.pppoe:
            plan.append("Allow it to dial PPPoE connections.")
        return Step("Agent", plan, self._start_agent)

    def _must_stop_conntrackd(self) -> bool:
        return bool(self._config.conntrack) and (unit.ask(run, "is-enabled", _CONNTRACKD) or "").strip() == "enabled"

    def _install_agent(self, installer: machine.Installer) -> Iterator[str]:
        installer.install(self._options.site, self._options.pppoe)
        yield from (f"{what}: {now}" for what, now in installer.changes)

    def _start_agent(self) -> Iterator[str]:
        installer = machine.Installer(self._config, run)
        was_running = installer.is_agent_running()
        if self._must_stop_conntrackd():
            run("systemctl", "stop", _CONNTRACKD, timeout_s=_RESTART_TIMEOUT_S)
            run("systemctl", "disable", _CONNTRACKD, timeout_s=_RESTART_TIMEOUT_S)
            yield f"{_CONNTRACKD}: stopped and disabled"
        yield from self._install_agent(installer)
        # The operator may have mended the app's configuration since the run that started the agent.
        if was_running and not machine.is_member(self._config):
            run("systemctl", "restart", unit.NAME, timeout_s=machine.START_TIMEOUT_S)
            yield f"{unit.NAME}: restarted"

    def _update_agent(self) -> Iterator[str]:
        yield from self._install_agent(machine.Installer(self._config, run))
        yield "A changed unit takes effect when you run: flask cluster agent restart --within-s 60"

    # ---- replication ----

    def _check_database(self) -> list[Finding]:
        return database.check(None, self._agent_config.database_url, self._link_addresses, self._agent_config.scope)

    def _plan_replication(self) -> Iterator[Step]:
        if not self._agent_config.scope:  # the app shares no table
            return
        plan = [
            f"Prepare PostgreSQL, and let it listen on {' and '.join(self._link_addresses)}.",
            "Restart it if a setting needs that. The app is without its database meanwhile.",
        ]
        yield Step("Replication", plan, self._prepare_database)

    def _prepare_database(self) -> Iterator[str]:
        credentials = self._config.state_dir / CREDENTIALS
        done = database.prepare(None, self._agent_config.database_url, self._link_addresses, credentials)
        yield from (change.describe() for change in done.changes if change.restart)
        if others := [change for change in done.changes if not change.restart]:
            yield f"Changes that need no restart, such as roles and timeouts: {len(others)}"
        if done.restart:
            run("systemctl", "restart", "postgresql", timeout_s=_RESTART_TIMEOUT_S)
            wait_until(self._has_database_restarted, ANSWER_TIMEOUT_S, checks.POLL_INTERVAL_S)
            yield "postgresql: restarted"
        _stop_if_blocked(self._check_database(), "PostgreSQL is not ready.")

    def _has_database_restarted(self) -> bool:
        with suppress(ClusterError):
            return all(finding.key != "database_restart" for finding in self._check_database())
        return False

    # ---- web app ----

    def _list_outdated_services(self) -> list[str]:
        """Return the web app's services that run without the agent's group, and so cannot reach the agent."""
        name = self._options.site.account("Group")
        group = find_entry(grp.getgrnam, name)  # None if the agent is not installed yet
        return [
            service
            for uid in self._config.allowed_uids
            if uid and name
            for service in sorted(
                {each.service for each in list_processes(uid) if not group or group.gr_gid not in each.groups}
            )
            if service and not service.startswith("hsmx-cluster-")
            # A service such as cron may run the user's processes, too.
            if service == self._options.web.service or _runs_as(service, uid)
        ]

    def _plan_web_app(self) -> Step:
        plan = [f"Restart {service}, so that it can reach the agent." for service in self._list_outdated_services()]
        plan.append(f"Test that the app answers on port {self._agent_config.http_port} of the sync link.")
        return Step("Web app", plan, self._connect_web_app)

    def _connect_web_app(self) -> Iterator[str]:
        for service in self._list_outdated_services():
            run("systemctl", "restart", service, timeout_s=_RESTART_TIMEOUT_S)
            yield f"{service}: restarted"

        def check() -> list[Finding]:
            return list(checks.check_peer_endpoint(self._host, self._sync_address))

        if not wait_until(lambda: not check(), ANSWER_TIMEOUT_S, checks.POLL_INTERVAL_S):
            _stop_if_blocked(check(), "The other gateway could not reach this one through the web app.")
        yield f"The app answers on {self._sync_address}."

    # ---- cluster ----

    def _plan_forming(self) -> Step:
        options = self._options
        if options.peer:
            plan = [
                f"Join the cluster of {options.peer}.",
                "Archive this gateway's shared data, and replace it with the other gateway's.",
            ]
        else:
            plan = ["Create a cluster, and print a pairing code."]
            plan += [f"Serve the virtual IP {each['address']} on {each['port']}." for each in options.virtual_ips]
        for group in find_local_by_name(lambda: self._agent_config.scope, self._config.files, with_code=True):
            plan += [group.text, *(f"  {line}" for line in group.lines)]
        return Step("Cluster", plan, self._form)

    def _form(self) -> Iterator[str]:
        # The agent finishes the request of an interrupted run by itself, so this may have changed since the plan.
        current = get_settings_if_clustered(self._send(GetSettings()))
        if current is None:
            yield self._join() if self._options.peer else self._create()
            return
        self._require_same_cluster(current)
        if peer := _get_peer_name(current):
            yield f"This gateway is in a cluster with {peer} already."
        else:
            self.invitation = self._send(api.CreatePairingCode())
            yield "The cluster exists already, and waits for its second gateway."

    def _create(self) -> str:
        own = self._send(GetStatus())["node"]
        node = NodeJson(node_id=own["id"], name=own["name"])
        settings = build_first_settings(node, self._options.virtual_ips, self._options.ends, {})
        self.invitation = self._send(api.CreateCluster(settings=settings))
        return "The cluster is created and this gateway is active."

    def _join(self) -> str:
        address = self._options.peer
        ends = {str(kind): end for kind, end in self._options.ends.items()}
        preview = self._send(api.PreviewJoin(address=address, code=self.code, ends=ends))
        self._approve_join(preview)
        result = self._send(api.JoinCluster(address=address, code=self.code, ends=ends))
        self.warnings = [Finding(**finding) for finding in (*preview["findings"], *result["findings"])]
        return f"This gateway has joined the cluster of {result['peer']}."

    # ---- check ----

    def _check(self) -> Iterator[str]:
        if self.invitation is None:
            yield "Waiting until a failover would work."
            while not wait_until(self._is_ready, READY_TIMEOUT_S, checks.POLL_INTERVAL_S) and self._is_copying():
                yield "The data is still being copied. That goes on if you end this command."
            yield from self._await_start_test()
            if self._is_ready():  # the join may have ended before the copy began
                self.warnings = [finding for finding in self.warnings if finding.key != "not_following"]
        self.report = checks.check_machine(self._options.web)
        if self.invitation is not None:
            self.report = list(map(_excuse_missing_peer, self.report))

    def _await_start_test(self) -> Iterator[str]:
        """This command's copy of the app was loaded before the join, so the agent loads another one."""

        def has_result() -> bool:
            return not is_start_untested(self._send(GetStatus()))

        if not has_result():
            yield "Testing whether the app loads on a passive gateway. Other commands of its unit are not tested."
            if not wait_until(has_result, READY_TIMEOUT_S, checks.POLL_INTERVAL_S):
                yield "That has no result yet. If it fails, `flask cluster status` will show an alarm."

    def _is_ready(self) -> bool:
        return self._send(GetStatus())["readiness"]["ready"]

    def _is_copying(self) -> bool:
        data = replication_api.STATUS.of(self._send(GetStatus()))
        following = data.get("following") if data else None
        return bool(following and following.get("copying") and following["under_way"] and not following["error"])


def _set_addresses(plans: Sequence[links.LinkPlan]) -> Iterator[str]:
    for link in plans:
        link.apply(run)
        yield f"{link.device.name}: {link.address}"


def _describe_loading(web: WebApp) -> list[str]:
    """Return the plan's lines on how the agent loads the app. They have no variable's value, which may be secret."""
    if web.uid is None:
        plan = ["No web server of the app was found, so the agent loads the app as its own user."]
    else:
        source = f"as {web.service} does" if web.service else "although no web server of it was found"
        plan = [
            f"Load the app {unit.hide_arguments(web.app) or 'in wsgi.py or app.py'} {source}:",
            f"  user {web.account.pw_name}, directory {web.directory}",
        ]
        packages = sysconfig.get_path("purelib", "posix_user", {"userbase": f"{web.account.pw_dir}/.local"})
        if os.path.isdir(packages):
            plan.append(f"  without {packages}: install what the app needs from there in its Python environment")
    names = [
        name
        for name in (*web.variables, *web.private)
        if not name.startswith(("FLASK_SKIP_", "HSMX_AGENT_", NO_USER_SITE))
    ]
    if sources := [*names, *(environment_file.get_source(file).removeprefix("-") for file in web.files)]:
        plan.append(f"  environment {', '.join(sources)}")
    if web.service and not (web.served or web.files):
        plan.append("  without variables from the server's own settings: pass those with --environment-file FILE")
    return plan


def _get_peer_name(current: ClusterMemberSettings) -> str:
    return next((node["name"] for node in current["settings"]["nodes"] if node["node_id"] != current["node_id"]), "")


def _runs_as(service: str, uid: int) -> bool:
    user = run("systemctl", "show", "--property=User", "--value", service).strip()
    return user in (str(uid), pwd.getpwuid(uid).pw_name)


def _excuse_missing_peer(result: checks.CheckResult) -> checks.CheckResult:
    """Return a result without the complaint that a single gateway cannot fail over."""
    if result.key != "pair":
        return result
    findings = tuple(finding for finding in result.findings if finding.key != "not_ready")
    return replace(result, text="the cluster waits for its second gateway", findings=findings)


def _stop_if_blocked(findings: list[Finding], message: str = "") -> None:
    if any(finding.blocking for finding in findings):
        raise ChecksFailed(findings, message)
