"""Installs and removes the agent's systemd unit, its user, and the files that configured features need."""

import contextlib
import grp
import json
import os
import pwd
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from ..config import Config, ConfigVars
from ..control import ControlClient
from ..core.linux import file_io
from ..core.linux.file_io import MEMORY_LINK, SHARED_MEMORY
from ..core.linux.interpreter import IMPORT_ROOT, list_python_directories
from ..core.linux.nftables import ToolFailed, run
from ..core.linux.ports import write_sysctl
from ..core.node.api import GetStatus
from ..dhcp.config import get_script_path
from ..errors import AgentUnavailable, ClusterError, ConfigError, RequestRefused, cause_of
from ..files.config import ARCHIVES
from ..firewall.rules import OWN_TABLES
from ..pppoe import pppd
from . import environment_file, unit
from .processes import find_entry
from .web_app import WebApp, find_app_path

#: The agent's user, and the group through which the web app reaches it. The shipped unit names both.
USER = "hsmx-cluster"
#: The group of the service that loads the app. It has no members.
APP_GROUP = "hsmx-cluster-app"
POLKIT = Path("/etc/polkit-1/rules.d/50-hsmx-cluster.rules")
PPPOE = Path(f"/etc/systemd/system/{unit.NAME}.d/50-pppoe.conf")
PPP_PEER = pppd.PEER_PATH
SYSCTL = Path("/etc/sysctl.d/50-hsmx-cluster.conf")
DHCLIENT_RULES = Path("/etc/apparmor.d/local/hsmx-cluster-dhclient")
#: What ``hsmx-cluster upgrade`` stores. The agent could write its own state directory.
UPGRADE_DIRECTORY = Path("/var/lib/hsmx-cluster-upgrade")
NONLOCAL_BIND = Path("/proc/sys/net/ipv4/ip_nonlocal_bind")
#: Time limit for starting or stopping the agent, in seconds.
#: Longer than the 90 s after which systemd gives a start up, so that its verdict is the one that counts.
START_TIMEOUT_S = 100.0
_SYNC_TIMEOUT_S = 600.0
#: To list the tables, nft reads the elements of all sets, such as a site's block lists.
_LIST_TABLES_TIMEOUT_S = 120.0

#: pppd is setuid root. Each setting that is reset here implies NoNewPrivileges, which disables setuid.
PPPOE_TEXT = """\
# Lets the agent start pppd, which becomes root by its setuid bit. Written by `flask cluster agent install --pppoe`.
[Service]
NoNewPrivileges=no
ProtectKernelModules=no
RestrictAddressFamilies=
RestrictSUIDSGID=no
LockPersonality=no
SystemCallArchitectures=
CapabilityBoundingSet=CAP_SETUID CAP_SETGID
# pppd keeps its locks and its list of connections there.
ReadWritePaths=/run
"""
#: pppd accepts these options only from a file that root owns.
PPP_PEER_TEXT = "".join(f"{option}\n" for option in pppd.PRIVILEGED)
#: The content that versions up to 0.2.0 wrote to this file.
_FORMER_PPP_PEER_TEXT = "plugin pppoe.so\nnoauth\ndefaultroute-metric 5\n"
_SYSCTL_TEXT = """\
# Written by `flask cluster agent install`: PostgreSQL listens on the links from its start, also if they have their
# addresses later. Not for IPv6: there the kernel would also send from an address that this gateway no longer has.
net.ipv4.ip_nonlocal_bind = 1
"""
#: ``owner`` keeps a dhclient that runs as root away from the agent's files.
_DHCLIENT_RULES_TEXT = """\
# Lets dhclient report to the cluster's agent. Written by `flask cluster agent install`.
owner "%s" rix,
owner /dev/shm/hsmx-cluster-*/dhc* rw,
/{,usr/}bin/dash mr,
/{,usr/}bin/{date,mv} rix,
@{PROC}/uptime r,
"""
_DHCLIENT_INCLUDE = f"include if exists <local/{DHCLIENT_RULES.name}>"
_POLKIT_TEXT = """\
// The cluster's agent starts and stops these units with its role. Written by `flask cluster agent install`.
polkit.addRule(function (action, subject) {
    var units = [%s];
    if (action.id == "org.freedesktop.systemd1.manage-units" && subject.user == "%s" &&
        units.indexOf(action.lookup("unit")) >= 0) return polkit.Result.YES;
});
"""


def find_flask_command(*known: str) -> tuple[str, ...]:
    """Return this environment's ``flask`` command. Symbolic links are not resolved: they leave the environment.

    A script's first line names Python without links. So a link to the current release is seen only in other paths.

    :param known: directories that may be this environment's programs, such as that of the web server's unit.
    """
    python = Path(sys.executable)
    directories = (Path(each).absolute() for each in (*known, os.path.dirname(sys.argv[0])) if each)
    programs = next((each for each in directories if each.resolve() == python.parent.resolve()), python.parent)
    programs = Path(os.path.normpath(programs))
    return (str(programs / "flask"),) if (programs / "flask").exists() else (str(programs / python.name), "-m", "flask")


class Installer:
    """Installs or uninstalls the agent, and records the changes.

    :param config: the extension's configuration in the firmware's app.
    :param run: a function that runs a program, and raises :class:`ToolFailed` if the program fails.
    """

    def __init__(self, config: Config, run: Callable[..., str] = run) -> None:
        self._config = config
        self._run = run
        #: What was changed, and its new state.
        self.changes: list[tuple[str, str]] = []
        #: True if the web app must be restarted, because its user was added to a group.
        self.restart_web = False
        #: True if the running agent was started from a systemd unit that has since been replaced.
        self.renewed = False

    def install(self, site: unit.Site, pppoe: bool = False) -> None:
        """Create the user, add the web app's users to its group, write the unit, and start the agent.

        A second run changes nothing. After an upgrade it installs the new unit.

        :raises ClusterError: a program failed. Earlier changes stay, and another run continues.
        """
        require_root()
        web = [self._find_web_user(uid) for uid in self._config.allowed_uids if uid]
        user = site.account("User")
        group = site.account("Group")
        # Only the default user is created here, because a custom user is managed by the administrator.
        if user == USER:
            self.make_user()
        for name in web if group else ():
            self.restart_web |= self._add_to_group(name, group)
        if units := [service.unit for service in self._config.services if service.unit]:
            self._write(POLKIT, _POLKIT_TEXT % (", ".join(map(json.dumps, units)), user))
        if pppoe:
            self._install_pppoe_permissions(user)
        elif unit.read_file(PPP_PEER) == _FORMER_PPP_PEER_TEXT:
            self._write(PPP_PEER, PPP_PEER_TEXT)
        if self._config.dhcp_uplink:
            self._extend_dhclient_profile()
        self._write(SYSCTL, _SYSCTL_TEXT)
        write_sysctl(NONLOCAL_BIND.relative_to("/proc/sys/net"), "1")
        text = unit.render(site)
        # Systemd will not create this directory.
        if "StateDirectory" not in unit.read(text) and not Path(site.state_dir).is_dir():
            owner = ["-o", user or "root", *(["-g", group] if group else [])]
            self._run("install", "-d", "-m", "750", *owner, site.state_dir)
            self._record_change(site.state_dir, "made")
        for path, variables in site.copies.items():
            self._write(path, variables, mode=0o600)
        if site.app_service:
            if find_entry(grp.getgrnam, APP_GROUP) is None:
                self._run("groupadd", "--system", APP_GROUP)
            if site.private:
                self._write(unit.get_private_file(), site.private, mode=0o600)
            self._write(unit.APP_SOCKET, unit.render_app_socket(site))
            self._write(unit.APP_SERVICE, site.app_service)
        shutdown_service = unit.get_shutdown_service()
        self._write(shutdown_service, unit.read_shipped(shutdown_service))
        self._write(unit.INSTALLED, text)
        if site.app_service:
            self._run("systemctl", "enable", "--no-reload", unit.APP_SOCKET.name)
        self._run("systemctl", "enable", "--no-reload", unit.NAME)
        self._run("systemctl", "daemon-reload")
        if site.app_service:
            self._run("systemctl", "start", unit.APP_SOCKET.name)
        was_running = self.is_agent_running()
        self._run("sync", timeout_s=_SYNC_TIMEOUT_S)  # pip, useradd and systemctl leave their files in the page cache
        try:
            self._run("systemctl", "start", unit.NAME, timeout_s=START_TIMEOUT_S)
        except ToolFailed as error:
            raise ToolFailed(
                "The agent has not started yet.",
                "systemd keeps trying. For details, run: journalctl -u hsmx-cluster-agent",
            ) from error
        if not was_running:
            self._record_change(unit.NAME, "enabled and started")
        self.renewed = was_running and any(what.startswith(str(unit.INSTALLED)) for what, _now in self.changes)

    def uninstall(self, purge: bool = False, force: bool = False) -> None:
        """Stop the agent and remove the files that :meth:`install` and ``hsmx-cluster upgrade`` wrote.

        Outside a cluster, the agent's packet rules are removed too. A member's rules still protect the pair.

        :param purge: True also removes the agent's user, group and state directory. Archived files are kept.
        :param force: purge even if this gateway is still in a cluster, which it then cannot resume.
        :raises ClusterError: the gateway is still in a cluster, or a program failed.
        """
        require_root()
        if purge and not force and is_member(self._config):  # without its node store, it could not write shared tables
            raise RequestRefused(
                "This gateway is still in a cluster.",
                "Run `flask cluster leave` while the agent is running. If the agent can no longer "
                "run: `flask cluster agent uninstall --purge --force`.",
            )
        has_left = False
        with contextlib.suppress(ClusterError):  # a damaged node store may be a member's
            has_left = not is_member(self._config)
        started = (unit.INSTALLED, unit.APP_SOCKET, unit.get_shutdown_service())
        for path in filter(Path.exists, started):
            self._run("systemctl", "disable", "--now", path.name, timeout_s=START_TIMEOUT_S)
            self._record_change(path.name, "stopped and disabled")
        units = (*started, unit.APP_SERVICE, unit.get_private_file())
        written = (*units, PPPOE, PPP_PEER, POLKIT, SYSCTL, DHCLIENT_RULES)
        for path in (*written, *map(_backup_path, written)):
            if path.exists():
                file_io.remove(path)
                self._record_change(
                    str(path), "removed" + ("; still in effect until the next boot" if path == SYSCTL else "")
                )
        for directory in (environment_file.get_copies_directory(), UPGRADE_DIRECTORY):
            shutil.rmtree(directory, ignore_errors=True)
        with contextlib.suppress(OSError):  # the directory is missing, or holds the site's own settings
            PPPOE.parent.rmdir()
        self._run("systemctl", "daemon-reload")
        if has_left:
            self._remove_packet_rules()
        if purge:
            self._purge_user_and_state()

    def _remove_packet_rules(self) -> None:
        """Remove what a stopped agent leaves in the kernel. A failure is only reported, because a boot does it too."""
        from ..network.proxy_guard import set_routing_rules  # imported late, because pyroute2 is slow to load

        try:
            for device in sorted(set_routing_rules(set(), self._run)):
                self._record_change(f"routing rule for {device}", "removed")
            for table in self._run("nft", "list", "tables", timeout_s=_LIST_TABLES_TIMEOUT_S).splitlines():
                if table.rpartition(" ")[2] in OWN_TABLES:
                    self._run("nft", "delete", *table.split())
                    self._record_change(f"nftables {table}", "removed")
        except ToolFailed as error:
            self._record_change("packet rules", f"some may stay until the next boot, because: {error.message}")

    def _purge_user_and_state(self) -> None:
        state_dir = Path(self._config.state_dir)
        self._keep_archived_files(state_dir.resolve())
        # Do not trust this link's target, because the unprivileged agent user has written the link.
        memory = (state_dir / MEMORY_LINK).resolve()
        for directory in (memory, state_dir):
            if directory.is_dir() and (directory is state_dir or directory.parent == SHARED_MEMORY):
                shutil.rmtree(directory)
                self._record_change(str(directory), "removed")
        # Deleting a user also deletes its group if that is empty.
        for kind, name in (("user", USER), ("group", USER), ("group", APP_GROUP)):
            if find_entry(pwd.getpwnam, name) if kind == "user" else find_entry(grp.getgrnam, name):
                self._run(f"{kind}del", name)
                self._record_change(f"{kind} {name}", "removed")

    def _keep_archived_files(self, state_dir: Path) -> None:
        """Move the archives beside the state directory, because they may have a file's only copy."""
        archives = state_dir / ARCHIVES
        if archives.resolve() != archives or not any(archives.glob("*/*")):  # the purge follows no link
            return
        kept = Path(tempfile.mkdtemp(prefix=f"{state_dir.name}-archive-", dir=state_dir.parent))
        try:
            archives.chmod(0o700)
            archives.rename(kept)
        except OSError as error:
            kept.rmdir()
            raise RequestRefused(
                f"The archived files in {archives} cannot be moved to {kept.parent}: {cause_of(error)}.",
                "Move them elsewhere, and repeat this command.",
            ) from None
        for path in (kept, *kept.rglob("*")):  # another user may get the agent's id
            os.lchown(path, os.geteuid(), os.getegid())
        self._record_change(str(kept), "keeps the archived files, readable by root alone")

    def _record_change(self, what: str, now: str) -> None:
        self.changes.append((what, now))

    def _find_web_user(self, uid: int) -> str:
        try:
            return pwd.getpwuid(uid).pw_name
        except KeyError:
            raise ConfigError(
                f"{ConfigVars.ALLOWED_UIDS} lists the user ID {uid}, which does not exist on this machine.",
                "Create the web app's user, or correct the key.",
            ) from None

    def make_user(self) -> None:
        """Create the agent's default user, or adapt it to the shared files."""
        # sshd runs the file-serving command with this user's shell, and reads the keys from this user's home.
        shell = "/bin/sh" if self._config.files.trees else "/usr/sbin/nologin"
        home = str(self._config.state_dir)
        account = find_entry(pwd.getpwnam, USER)
        if account is None:
            group = ["--gid", USER] if find_entry(grp.getgrnam, USER) else ["--user-group"]
            self._run("useradd", "--system", *group, "--home-dir", home, "--no-create-home", "--shell", shell, USER)
            self._record_change(f"user {USER}", f"home {home}, shell {shell}")
            return
        if not self._config.files.trees:
            return
        if account.pw_dir != home:
            if self.is_agent_running():  # usermod cannot change the home of a user with running processes
                raise RequestRefused(
                    f"The home directory of the agent's user must change to {home}, which is "
                    "impossible while the agent is running.",
                    "On the passive gateway, run `systemctl stop hsmx-cluster-agent`. Then repeat this command.",
                )
            self._run("usermod", "--home", home, USER)
            self._record_change(f"user {USER}", f"home {home}")
        if account.pw_shell != shell:
            self._run("usermod", "--shell", shell, USER)
            self._record_change(f"user {USER}", f"shell {shell}")

    def _add_to_group(self, name: str, group: str) -> bool:
        """Put a user into a group, and return whether that was needed."""
        entry = find_entry(grp.getgrnam, group)
        if entry is None or name in entry.gr_mem or pwd.getpwnam(name).pw_gid == entry.gr_gid:
            return False
        self._run("usermod", "--append", "--groups", group, name)
        self._record_change(f"user {name}", f"in the group {group}")
        return True

    def _install_pppoe_permissions(self, user: str) -> None:
        if find_entry(grp.getgrnam, "dip") is None or not PPP_PEER.parent.is_dir():
            raise RequestRefused("pppd is not installed.", "Install it: apt-get install ppp")
        self._add_to_group(user, "dip")
        self._write(PPP_PEER, PPP_PEER_TEXT)
        self._write(PPPOE, PPPOE_TEXT)

    def _extend_dhclient_profile(self) -> None:
        """Add the agent's files to dhclient's AppArmor profile, through Debian's file for local additions."""
        for profile in list_dhclient_profiles():
            self._write(DHCLIENT_RULES, _DHCLIENT_RULES_TEXT % get_script_path(self._config.state_dir.resolve()))
            local = DHCLIENT_RULES.with_name(profile.name)
            present = unit.read_file(local).splitlines()
            if _DHCLIENT_INCLUDE not in present:
                self._write(local, "\n".join([*present, _DHCLIENT_INCLUDE, ""]))
            # The parser fails where AppArmor is missing or off. Nothing confines dhclient there.
            with contextlib.suppress(ToolFailed):
                self._run("apparmor_parser", "--replace", "--skip-read-cache", "--write-cache", str(profile))

    def _write(self, path: Path, text: str, mode: int = 0o644) -> None:
        """Write a root-owned file if its content differs, and keep a backup of the old one."""
        if path.exists() and unit.read_file(path) == text:
            return
        if was_there := path.exists():
            unit.write_file(_backup_path(path), path.read_bytes(), path.stat().st_mode & 0o777)
        unit.write_file(path, text, mode)
        self._record_change(
            str(path), f"updated; the old version is {_backup_path(path).name}" if was_there else "written"
        )

    def is_agent_running(self) -> bool:
        return unit.ask(self._run, "--quiet", "is-active", unit.NAME) is not None


def list_dhclient_profiles() -> list[Path]:
    """Return dhclient's AppArmor profile, if it is installed. Its name differs between Debian 12 and 13."""
    return sorted(DHCLIENT_RULES.parent.parent.glob("*sbin.dhclient"))


def is_member(config: Config) -> bool:
    """Return whether this gateway is in a cluster. If the agent does not answer, its node store tells."""
    from ..core.store.sqlite import StoreError  # imported late, because the store is slow to load
    from ..core.store.store import FILE_NAME, NodeStore

    def ask_agent() -> bool:
        return ControlClient(config.control_socket).send(GetStatus())["cluster"] is not None

    with contextlib.suppress(AgentUnavailable):
        return ask_agent()
    path = config.state_dir / FILE_NAME
    if not path.exists():
        return False
    try:
        with contextlib.closing(NodeStore(path)) as store:
            return bool(store.keys())
    except StoreError:
        with contextlib.suppress(AgentUnavailable):  # an agent that was just starting has locked the store
            return ask_agent()
        raise


def _backup_path(path: Path) -> Path:
    return path.with_name(f"{path.name}.before")


def require_root() -> None:
    if os.geteuid() != 0:
        raise RequestRefused("Only root may do this.", "Run it as root, for example with sudo.")


def assume_user(config: Config, web: WebApp) -> WebApp:
    """Return the app's circumstances with a user, if no web server is known but the app names its one user."""
    uids = set(config.allowed_uids) - {0}
    return web.with_user(*uids) if web.uid is None and len(uids) == 1 and not web.loaded_by_agent else web


def _list_capabilities_of_features(config: Config) -> Iterator[str]:
    if config.dhcp_uplink:
        yield "CAP_NET_BIND_SERVICE"  # the DHCP client uses port 68
    if config.files.trees:
        yield "CAP_LEASE"  # to tell whether another user's file is open for writing, before it is replaced


def build_machine_unit_settings(config: Config, web: WebApp, environment_files: Sequence[str]) -> unit.Site:
    """Return the machine-specific parts of the units, for the current app and environment.

    :param environment_files: the unit's environment files. If empty, those of the installed unit are kept.
    """
    with contextlib.chdir(web.directory or "."):
        app = web.follow_link(find_app_path(web.app or None))
    for_unit = {environment_file.get_source(file): file for file in web.files}
    site = unit.Site(
        app,
        find_flask_command(web.programs),
        str(config.state_dir),
        tuple(for_unit.get(file, file) for file in environment_files),
        tuple(tree.path for tree in config.files.trees),
        unit.read_file(unit.INSTALLED),
        tuple(_list_capabilities_of_features(config)),
        copies=environment_file.render_copies(web.files),
    )
    if web.uid is None:
        return replace(site, is_provisional=not web.loaded_by_agent)
    paths = {each for path in (IMPORT_ROOT, *list_python_directories()) for each in (path, path.resolve())}
    if (linked := Path(site.command[0]).parents[1]).resolve() in paths:
        paths.add(linked)
    environment = sorted(path for path in paths if paths.isdisjoint(path.parents))
    return replace(
        site,
        app_service=web.render_unit(site.command),
        environment=tuple(environment),
        private=web.render_private_file(),
    )
