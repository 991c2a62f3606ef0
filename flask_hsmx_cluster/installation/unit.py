"""Renders the agent's systemd units for a machine, and compares an installed unit with the shipped one."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from ..core.linux import file_io
from ..core.linux.nftables import ToolFailed
from ..errors import ConfigError
from ..startup.app_service import SOCKET_VARIABLE

#: This directory exists if systemd runs the machine.
SYSTEMD = Path("/run/systemd/system")
NAME = "hsmx-cluster-agent.service"
SHIPPED = Path(__file__).parent.parent / "agent" / NAME
INSTALLED = Path("/etc/systemd/system") / NAME
#: These two units load the app for the agent, as the web server's user.
APP_SOCKET = INSTALLED.with_name("hsmx-cluster-app.socket")
APP_SERVICE = INSTALLED.with_name("hsmx-cluster-app@.service")
#: The key under which that service records the web server's unit. systemd ignores keys that begin with ``X-``.
WEB_UNIT_KEY = "X-WebUnit"
#: The key under which it records the app that this unit named.
WEB_APP_KEY = "X-WebApp"
#: This key marks an agent's unit that was installed before a web server was found. Older versions did not search.
_SEARCH_KEY = "X-SearchWebUnit"
#: The shipped systemd unit hides these directories from the agent.
_HOMES = ("/home/", "/root/", "/run/user/")

#: These unit settings are not compared, because they are the administrator's choice or optional restrictions.
_NOT_COMPARED = re.compile(
    "User|Group|SupplementaryGroups|Environment.*|WorkingDirectory|ExecStart.*|StateDirectory.*|Nice|OOM.*|Limit.*|CPU.*|"
    "CapabilityBoundingSet|NoNewPrivileges|Protect.*|Private.*|Restrict.*|Lock.*|Sys.*"
)
#: What goes wrong if a unit setting is missing, for the settings where that is not obvious.
CONSEQUENCES = {
    "KillMode": "a stop would end services and database connections before the failover",
    "ExecReload": "the agent could not be restarted without a failover",
    "AmbientCapabilities": "the agent could not set addresses",
}


#: The administrator may extend these list settings, for example to serve files on rsync's port.
_RIGHTS = ("AmbientCapabilities", "CapabilityBoundingSet")


@dataclass(frozen=True)
class Site:
    """The values in the agent's systemd unit that differ from machine to machine.

    :param app: value of ``FLASK_APP``.
    :param command: the program ``flask`` of the firmware's environment, and its first arguments if there are any.
    :param state_dir: the agent's state directory.
    :param environment_files: files from which systemd reads more variables. If empty, those of the installed unit are
        kept.
    :param writes: directories that the agent writes to, in addition to the state directory.
    :param former: the installed unit, from which the administrator's own settings are kept.
    :param capabilities: those that the configured features need, in addition to the shipped unit's.
    :param app_service: the text of the service that loads the app. If it is empty, the agent loads the app by itself.
    :param environment: the directories of the Python environment.
    :param private: the text of that service's own environment file, if it needs one.
    :param is_provisional: True if a web server was searched in vain.
    :param copies: the text of each environment file that is a copy in systemd's syntax.
    """

    app: str
    command: tuple[str, ...]
    state_dir: str = "/var/lib/hsmx-cluster"
    environment_files: tuple[str, ...] = ()
    writes: tuple[str, ...] = ()
    former: str = ""
    capabilities: tuple[str, ...] = ()
    app_service: str = ""
    environment: tuple[Path, ...] = ()
    private: str = field(default="", repr=False)
    is_provisional: bool = False
    copies: Mapping[Path, str] = field(default_factory=dict, repr=False)

    def account(self, key: str) -> str:
        """Return the ``User`` or ``Group`` of the agent's systemd unit, or an empty string if the unit names none."""
        present = read(self.former)
        values = (present if "ExecStart" in present else read(SHIPPED.read_text())).get(key, [])
        return values[-1] if values else ""


def render(site: Site) -> str:
    """Return the shipped systemd unit, adapted to this machine's paths and the administrator's settings."""
    text = SHIPPED.read_text()
    defaults = read(text)
    former = read(site.former)
    name = site.state_dir.removeprefix("/var/lib/")
    in_var_lib = name != site.state_dir and "/" not in name
    socket = read(read_shipped(APP_SOCKET), "Socket")["ListenStream"] if site.app_service else []
    variables = [*_list_extra_environment_lines(former), *(f"{SOCKET_VARIABLE}={path}" for path in socket)]
    app = hide_arguments(site.app) if site.app_service else site.app  # with that service, the agent loads no app
    values = {
        "User": [site.account("User")],
        "Group": [site.account("Group")],
        "Environment": [*dict.fromkeys(variables), quote(f"FLASK_APP={app}")],
        "ExecStart": [" ".join(map(quote, (*site.command, "cluster", "agent")))],
        "ExecStartPost": [*dict.fromkeys((*defaults["ExecStartPost"], *former.get("ExecStartPost", ())))],
        "LimitNICE": former.get("LimitNICE", defaults["LimitNICE"]),
        "StateDirectory": [name] if in_var_lib else [],
    }
    # A hand-written unit may grant extra capabilities, so the new unit's bounding set must include them.
    granted = [*former.get("AmbientCapabilities", []), *site.capabilities]
    for key in _RIGHTS:
        rights = " ".join([*defaults.get(key, []), *former.get(key, []), *granted]).split()
        values[key] = [" ".join(dict.fromkeys(right for right in rights if right.startswith("CAP_")))]
    if any(str(path).startswith(_HOMES) for path in (site.app, site.command[0], *site.environment)):
        values["ProtectHome"] = ["read-only"]
    site_settings = {key: lines for key, lines in former.items() if key not in defaults}
    if site.environment_files:
        site_settings["EnvironmentFile"] = [escape(path) for path in site.environment_files]
    site_settings["ReadWritePaths"] = _list_writable_paths(
        [] if in_var_lib else [site.state_dir], site.writes, site_settings.get("ReadWritePaths", [])
    )
    for key, paths in _open_closed_directories(site).items():
        site_settings[key] = list(dict.fromkeys((*site_settings.get(key, ()), *map(quote, paths))))
    # The mark comes last, so that a second run writes the same text.
    if (site_settings.pop(_SEARCH_KEY, None) or site.is_provisional) and not site.app_service:
        site_settings[_SEARCH_KEY] = ["yes"]
    return _fill(text, values, site_settings)


def render_app_service(values: Mapping[str, Sequence[str]]) -> str:
    """Return the service that loads the app, with the lines of some keys replaced."""
    return _fill(read_shipped(APP_SERVICE), values, {})


def render_app_socket(site: Site) -> str:
    """Return the socket of that service. Only the agent's user may connect."""
    return _fill(read_shipped(APP_SOCKET), {"SocketUser": [site.account("User")]}, {})


def get_private_file() -> Path:
    """Return that service's own environment file. Only root reads it, whereas systemd shows a unit to anybody."""
    return APP_SERVICE.with_name("hsmx-cluster-app.env")


def get_shutdown_service() -> Path:
    """Return the unit that makes PostgreSQL and SSH outlast the agent at a shutdown."""
    return INSTALLED.with_name("hsmx-cluster-shutdown.service")


def read_shipped(installed: Path) -> str:
    return SHIPPED.with_name(installed.name).read_text()


def _fill(text: str, values: Mapping[str, Sequence[str]], added: Mapping[str, Sequence[str]]) -> str:
    """Replace the lines of some keys, and add others after ``ExecStart``."""
    lines = []
    for line in text.splitlines():
        key = line.partition("=")[0]
        lines += [f"{key}={value}" for value in values[key] if value] if key in values else [line]
        if key == "ExecStart":
            lines += [f"{own}={value}" for own, own_values in added.items() for value in own_values]
    return "\n".join(lines) + "\n"


def _open_closed_directories(site: Site) -> dict[str, list[str]]:
    """Return the mounts by which the agent reaches its Python below a directory that it may not enter, such as a home.

    In the agent's view, that directory is empty but for what it needs.
    """
    closed = {parent for path in site.environment for parent in path.parents if not parent.stat().st_mode & 0o001}
    hidden = sorted(path for path in closed if closed.isdisjoint(path.parents))

    def list_hidden(paths: Iterable[str | Path]) -> list[str]:
        return [str(path) for path in paths if any(map(Path(path).is_relative_to, hidden))]

    return {
        "TemporaryFileSystem": [f"{path}:ro" for path in hidden],
        "BindReadOnlyPaths": [f"-{path}" for path in list_hidden(site.environment)],  # a former release may be deleted
        "BindPaths": [f"-{path}" for path in list_hidden((site.state_dir, *site.writes))],
    }


def ask(run: Callable[..., str], *question: str) -> str | None:
    """Return what ``systemctl`` answers, or None if it says no."""
    with suppress(ToolFailed):
        return run("systemctl", *question)
    return None


def read_file(path: Path) -> str:
    """Return the text of a file, or nothing if there is none."""
    return path.read_text(errors="replace") if path.is_file() else ""


def write_file(path: Path, text: str | bytes, mode: int = 0o644) -> None:
    try:
        file_io.make_directory(path.parent)
        file_io.write(path, text, mode=mode)
    except OSError as error:
        raise ConfigError(f"{path} cannot be written: {error.strerror}.") from None


def is_provisional() -> bool:
    """Return whether the agent loads the app only because no web server was found."""
    return _SEARCH_KEY in read(read_file(INSTALLED))


def list_environment_files() -> list[str]:
    """Return the values of ``EnvironmentFile`` in the agent's unit."""
    return [value.replace("%%", "%") for value in read(read_file(INSTALLED)).get("EnvironmentFile", ())]


def _list_extra_environment_lines(former: dict[str, list[str]]) -> list[str]:
    """Return the lines of a unit that set variables other than ``FLASK_APP``."""
    return [line for line in former.get("Environment", []) if re.search(r"(?:^|\s)[\"']?(?!FLASK_APP=)\w+=", line)]


def _list_writable_paths(needed: Iterable[str], writes: Iterable[str], former: Iterable[str]) -> list[str]:
    """Return ``ReadWritePaths``: required paths, then optional ones, which may be on an unmounted disk."""
    required = [quote(path) for path in needed]
    optional = [*map(quote, writes), *re.findall(r'"(?:\\.|[^"\\])*"|\S+', " ".join(former))]
    return [*required, *dict.fromkeys(re.sub('^("?)-?', r"\1-", word) for word in optional if word not in required)]


def hide_arguments(app: str) -> str:
    """Return a value of ``FLASK_APP`` without its factory's arguments, which may be secret."""
    return re.sub(r"(:\w+\s*)\(.+\)", r"\1(...)", app, flags=re.DOTALL)


def escape(text: str) -> str:
    return text.replace("%", "%%")


def quote(word: str) -> str:
    """Quote one word of a command or a list for systemd."""
    word = escape(word).replace("\\", "\\\\").replace("\n", "\\n").replace("\r", "\\r")
    return word if re.fullmatch(r"[\w%+,./:=@\\-]+", word) else '"' + word.replace('"', '\\"') + '"'


def read(text: str, section: str = "Service") -> dict[str, list[str]]:
    """Parse a section of a unit followed by its drop-ins. Values accumulate; an empty one resets them."""
    settings: dict[str, list[str]] = {}
    current_section = ""
    for line in re.sub(r"\\\n[ \t]*", " ", text).splitlines():
        line = line.strip()
        if line.startswith("["):
            current_section = line.strip("[]")
        elif current_section == section and "=" in line and line[0] not in "#;":
            key, _, value = (part.strip() for part in line.partition("="))
            settings[key] = [*settings.get(key, []), value] if value else []
    return settings


def read_state_dir(installed: str) -> str:
    """Return the state directory that :func:`render` put into a unit. The result is empty if it names none."""
    settings = read(installed)
    if names := settings.get("StateDirectory"):
        return f"/var/lib/{names[0]}"
    first = next(iter(settings.get("ReadWritePaths", ())), "")
    path = re.sub(r"\\(.)", r"\1", first.strip('"')).replace("%%", "%")
    return path if path.startswith("/") else ""


def find_differences(installed: str) -> Iterator[tuple[str, str, str]]:
    """Yield key, installed value and shipped value of each setting that differs.

    :param installed: the text of the installed unit, followed by its drop-in files.
    """
    present_settings = read(installed)
    for key, values in read(SHIPPED.read_text()).items():
        present = " ".join(present_settings.get(key, []))
        wanted = " ".join(values)
        if _NOT_COMPARED.fullmatch(key):
            continue
        if key == "AmbientCapabilities":  # the installed unit may grant more capabilities
            missing = not set(wanted.upper().split()) <= set(present.upper().split())
        else:
            missing = present_settings.get(key, [])[-1:] != values[-1:]
        if missing:
            yield key, present, wanted


#: Each of these implies ``NoNewPrivileges`` for a user without CAP_SYS_ADMIN (systemd.exec(5)).
_IMPLYING_NO_NEW_PRIVILEGES = (
    "NoNewPrivileges",
    "DynamicUser",
    "LockPersonality",
    "MemoryDenyWriteExecute",
    "PrivateDevices",
    "ProtectClock",
    "ProtectHostname",
    "ProtectKernelLogs",
    "ProtectKernelModules",
    "ProtectKernelTunables",
    "RestrictAddressFamilies",
    "RestrictNamespaces",
    "RestrictRealtime",
    "RestrictSUIDSGID",
    "SystemCallArchitectures",
    "SystemCallFilter",
    "SystemCallLog",
)


def forbids_setuid(installed: str) -> bool:
    """Return whether the unit disables setuid, which pppd needs."""
    present_settings = read(installed)
    return any(
        present_settings.get(key, [])[-1:] not in ([], ["no"], ["false"], ["0"], ["off"])
        for key in _IMPLYING_NO_NEW_PRIVILEGES
    )
