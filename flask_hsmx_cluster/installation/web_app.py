"""How the host's app runs: as which user, in which directory, with which variables. Its web server's unit tells.

Root's commands load the app in that way, and so does the service that loads it for the agent. Only the user id of a
unit that starts as root, and the umask and group of the app's own files, are taken from a running process, because a
process can forge everything else about itself.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, chdir, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from string import Template

from flask.cli import load_dotenv

from ..config import WEB_UID_VARIABLE
from ..core.linux.interpreter import PopenArguments
from ..core.linux.nftables import run
from ..errors import ConfigError
from . import environment_file, unit
from .footprint import Footprint
from .processes import find_entry, list_servers, read_directory, read_gid, read_umask

with suppress(ImportError):  # Windows lacks them, and loads this module
    import grp
    import pwd

#: systemd makes these directories for a unit, and names each in a variable such as ``STATE_DIRECTORY``.
_DIRECTORIES = {
    "Runtime": "/run",
    "State": "/var/lib",
    "Cache": "/var/cache",
    "Logs": "/var/log",
    "Configuration": "/etc",
}
_PROPERTIES = (
    *("Id", "LoadState", "User", "Group", "SupplementaryGroups", "WorkingDirectory", "UMask"),
    *("ExecStart", "Environment", "EnvironmentFiles", *(f"{kind}Directory" for kind in _DIRECTORIES)),
)
#: ``module:object`` or ``module:factory(...)`` on a server's command line.
_APP = re.compile(
    r"(?:(?<=\s)|(?<=--module=)|(?<=--app=))(?!unix:|python:)[A-Za-z_][\w.]*:[A-Za-z_]\w*(?:\(.*\))?(?!\S)"
)
#: The caller's variables that the app gets too. systemd sets them for every service, and Flask for every command.
_INHERITED = ("PATH", "LANG", "FLASK_RUN_FROM_CLI")
_SKIP_DOTENV = "FLASK_SKIP_DOTENV"
NO_USER_SITE = "PYTHONNOUSERSITE"


@dataclass(frozen=True)
class WebApp:
    """The app's circumstances.

    :param uid: None if no user is known. The app then runs as the caller, with the caller's variables as a base.
    :param groups: the groups that the unit names, beginning with the primary one.
    :param app: the value of ``FLASK_APP``. If it is empty, Flask searches the directory.
    :param files: the values of ``EnvironmentFile``. They override ``variables``.
    :param private: the variables on the server's command line. They override ``files``, and may come from one, so they
        must not stand in a unit. Nor must the arguments in ``app``.
    :param service: the web server's unit, if one is known.
    :param served: the app that this unit names, without arguments. The operator may have chosen another ``app``.
    :param address: where the web server listens, if it runs.
    :param loaded_by_agent: True on a gateway whose agent has been loading the app as its own user. That stays so,
        because its hooks may rely on that user's rights.
    :param workers: the ids of the web server's processes that listen as the app's user.
    :param is_directory_chosen: True if the directory comes from the caller, not from the unit.
    :param programs: the directory of the unit's program, as the unit names it.
    :param footprint: what this command saw when it had loaded the app.
    :param umask: the unit's ``UMask=``; None if no unit is known.
    """

    uid: int | None = None
    groups: tuple[int, ...] = ()
    directory: str = ""
    app: str = ""
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    files: tuple[str, ...] = ()
    service: str = ""
    address: str = ""
    loaded_by_agent: bool = False
    private: Mapping[str, str] = field(default_factory=dict, repr=False)
    served: str = ""
    workers: tuple[int, ...] = ()
    is_directory_chosen: bool = False
    programs: str = ""
    footprint: Footprint | None = field(default=None, repr=False)
    umask: int | None = None

    @property
    def running_directory(self) -> str:
        return read_directory(self.workers[-1]) if self.workers else ""

    @property
    def account(self) -> pwd.struct_passwd:
        uid = os.geteuid() if self.uid is None else self.uid
        return find_entry(pwd.getpwuid, uid) or pwd.struct_passwd((str(uid), "", uid, uid, "", "/", ""))

    def read_umask(self) -> int | None:
        """Return the umask of the app's running workers, which may have set their own, or else that of its unit."""
        running = (read_umask(pid) for pid in reversed(self.workers))
        # A server that detaches itself sets 0, which says nothing about the site's wishes.
        return next(filter(None, running), self.umask)

    def read_gid(self) -> int | None:
        """Return the group of the app's running workers, which may have chosen their own, or else that of its unit."""
        running = (read_gid(pid) for pid in reversed(self.workers))
        return next(filter(None, (*running, *self.groups[:1])), None)

    def follow_link(self, path: str) -> str:
        """Return a path in the app's directory as the unit reaches it. That may be by a link to the current release."""
        release = os.path.realpath(self.directory or "/")
        is_inside = self.directory and f"{path}/".startswith(f"{release}/")
        return os.path.normpath(self.directory) + path.removeprefix(release) if is_inside else path

    def with_user(self, uid: int) -> WebApp:
        """Return the circumstances of an app that has no known unit, if it runs as a user in its file's directory."""
        app = find_app_path(self.app or None)
        return replace(self, uid=uid, app=app, directory=os.path.dirname(app.partition(":")[0]) or "/")

    def with_files(self, given: Sequence[str]) -> WebApp:
        """Return the circumstances with the operator's environment files. A copy replaces its source."""
        sources = set(map(environment_file.get_source, given)).difference(given)
        kept = [file for file in self.files if os.path.realpath(file.removeprefix("-")) not in sources]
        return replace(self, files=tuple(dict.fromkeys((*kept, *given))))

    def read_environment(self) -> dict[str, str]:
        """Return the variables with which the app starts.

        :raises ConfigError: an environment file cannot be read.
        """
        base = dict(os.environ)
        if self.uid is not None:
            name = self.account.pw_name
            base = {key: base[key] for key in _INHERITED if key in base}
            base |= {"HOME": self.account.pw_dir, "USER": name, "LOGNAME": name, WEB_UID_VARIABLE: str(self.uid)}
        return {**base, **self.variables, **environment_file.read(self.files), **self.private}

    @contextmanager
    def act_as_user(self) -> Iterator[None]:
        """Let root have only the user's rights for a while. This is no barrier: the code inside can become root."""
        with ExitStack() as undo:
            if self.uid is not None and os.getuid() == 0:
                undo.callback(os.setgroups, os.getgroups())
                undo.callback(os.setresgid, *os.getresgid())
                undo.callback(os.setresuid, *os.getresuid())
                self._switch_user(for_good=False)
            yield

    def _switch_user(self, for_good: bool) -> None:
        uid, gid, groups = self._get_credentials()
        os.setgroups(groups)
        os.setresgid(gid, gid, gid if for_good else -1)
        os.setresuid(uid, uid, uid if for_good else -1)

    def _get_credentials(self) -> tuple[int, int, list[int]]:
        account = self.account
        gid, *others = self.groups or (account.pw_gid,)
        return account.pw_uid, gid, [*os.getgrouplist(account.pw_name, gid), *others]

    def build_popen_arguments(self, uid: int | None = None) -> PopenArguments:
        """Return the user, variables and directory with which a program runs as the app.

        :param uid: a user in place of the app's. Another one than that does not get the unit's groups.
        :raises ConfigError: an environment file cannot be read.
        """
        web = self if uid in (None, self.uid) else replace(self, uid=uid, groups=())
        arguments: PopenArguments = {"env": web.read_environment(), "cwd": web.directory or None}
        uid, gid, groups = web._get_credentials()
        return arguments if uid == os.geteuid() else {**arguments, "user": uid, "group": gid, "extra_groups": groups}

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Give this process the app's user, directory and variables for a while.

        :raises ConfigError: an environment file cannot be read.
        """
        own = dict(os.environ)
        environment = self.read_environment()
        with chdir(self.directory or "."), self.act_as_user():
            try:
                self._set_variables(environment)
                yield
            finally:
                _replace_environment(own)

    def enter_for_good(self) -> None:
        """Give a process of root's the app's user, directory and variables, with no way back."""
        environment = self.read_environment()
        os.chdir(self.directory or ".")
        self._switch_user(for_good=True)
        self._set_variables(environment)

    def _set_variables(self, environment: Mapping[str, str]) -> None:
        _replace_environment(environment)
        if self.uid is not None and not environment.get(_SKIP_DOTENV):
            load_dotenv()  # as `flask` does in this directory

    def render_private_file(self) -> str:
        """Return the environment file with what may be secret. It is empty if none is needed."""
        app = self.follow_link(self.app)
        has_arguments = unit.hide_arguments(app) != app
        return environment_file.render({**self.private, **({"FLASK_APP": app} if has_arguments else {})})

    def render_unit(self, command: Sequence[str]) -> str:
        """Return the service that loads the app for the agent.

        :param command: the program ``flask``.
        """
        given = self.follow_link(self.app)
        app = unit.hide_arguments(given)
        # The agent trusts this service, and the user can write ~/.local.
        variables = {**self.variables, WEB_UID_VARIABLE: str(self.uid), "FLASK_APP": app, NO_USER_SITE: "1"}
        option = ("--app", app) if app and app == given else ()  # the app's files would override the variable
        files = (*self.files, str(unit.get_private_file())) if self.render_private_file() else self.files
        return unit.render_app_service(
            {
                unit.WEB_UNIT_KEY: [self.service],
                unit.WEB_APP_KEY: [self.served],
                "User": [self.account.pw_name],
                "SupplementaryGroups": [" ".join(map(str, self.groups or (self.account.pw_gid,)))],
                "WorkingDirectory": [unit.escape(self.directory)],
                "Environment": [unit.quote(f"{name}={value}") for name, value in sorted(variables.items())],
                "EnvironmentFile": list(map(unit.escape, files)),
                "ExecStart": ["-" + " ".join(map(unit.quote, (*command, *option, "cluster", "load-app")))],
            }
        )

    def is_installed(self, command: Sequence[str]) -> bool:
        """Return whether the installed service loads the app in these circumstances. Only root can tell."""
        is_private_current = self.render_private_file() in ("", unit.read_file(unit.get_private_file()))
        texts = {unit.APP_SERVICE: self.render_unit(command), **environment_file.render_copies(self.files)}
        return is_private_current and all(unit.read_file(path) == text for path, text in texts.items())


class SeveralUnits(ConfigError):
    """More than one service may be the app's web server."""

    def __init__(self, units: Sequence[WebApp]) -> None:
        message = f"Several services use this Python environment: {', '.join(each.service for each in units)}."
        super().__init__(message, "Name the app as its unit does, with `flask --app`.")
        self.units = units


def _replace_environment(variables: Mapping[str, str]) -> None:
    os.environ.clear()
    os.environ.update(variables)


def find_app_path(given: str | None) -> str:
    """Return the value of ``FLASK_APP`` by which the present app is found from any directory.

    :param given: the value that the user gave. With None, Flask looks for an app file in the current directory.
    """
    if given is None:
        given = next((name for name in ("wsgi.py", "app.py") if Path(name).exists()), "")
    path, name = re.fullmatch(r"(.*?)((?::(?![\\/]).*)?)", given, re.DOTALL).groups()  # type: ignore[union-attr]
    first = path.partition(".")[0]
    is_local = any(Path(candidate).exists() for candidate in (path, f"{path}.py", first, f"{first}.py"))
    return (os.path.realpath(path) if path and is_local else path) + name


def read_installed() -> WebApp | None:
    """Return the app as the agent has it loaded, or None if the agent loads it by itself."""
    if not unit.APP_SERVICE.exists():
        return None
    installed = _read_unit(unit.APP_SERVICE.name.replace("@", "@any"))
    settings = unit.read(unit.read_file(unit.APP_SERVICE))
    service, served = ("".join(settings.get(key, ())) for key in (unit.WEB_UNIT_KEY, unit.WEB_APP_KEY))
    variables = {**installed.variables, **environment_file.read({str(unit.get_private_file())} & set(installed.files))}
    app = variables.get("FLASK_APP", "")
    return replace(installed, groups=installed.groups[1:], app=app, service=service, served=served)


def read_programs(service: str) -> str:
    """Return the directory of a unit's program; empty if there is no such unit."""
    with suppress(ConfigError):
        return _read_unit(service).programs
    return ""


def read_running() -> dict[str, WebApp]:
    """Return the services that may be the app's web server, by name."""
    listening = sorted(list_servers(), key=lambda server: (server[0].uid, server[0].pid))
    # Of a service's processes, a worker overrides its master, which may be root's.
    running = {process.service: (process.uid, address) for process, address in listening}
    return {
        name: replace(
            _read_unit(name, uid),
            address=address,
            workers=tuple(each.pid for each, _address in listening if (each.service, each.uid) == (name, uid)),
        )
        for name, (uid, address) in running.items()
        if name and not name.startswith("hsmx-cluster-")
    }


def find_server(web: WebApp) -> WebApp:
    """Return the web server's own unit and workers. The service that loads the app has another umask, and none."""
    if web.service and not web.workers:
        with suppress(ConfigError):
            return read_running().get(web.service) or _read_unit(web.service, web.uid)
    return web if web.workers else replace(web, umask=None)


def find(named: str = "", service: str = "", files: Sequence[str] = ()) -> WebApp:
    """Return the app as its web server runs it now. The result has no user if no web server is known.

    :param named: the app that the caller has named with ``--app``.
    :param service: the web server's unit. By default it is the one of the last installation, or the one that runs.
    :param files: more environment files.
    :raises ConfigError: there is no such unit, or its user is not known.
    :raises SeveralUnits: several ones could be meant.
    """
    servers = read_running()
    former = read_installed()
    former = former if former and may_serve(former, named) else WebApp()
    if service := service or former.service:
        candidates = [servers.get(_read_unit(service).service) or _read_unit(service, former.uid)]
    else:
        candidates = [web for web in servers.values() if may_serve(web, named)] or [former]
    closest = max(_compare_apps(web.app, named) for web in candidates)
    web, *others = (web for web in candidates if _compare_apps(web.app, named) == closest)
    if others:
        raise SeveralUnits([web, *others])
    former = former if former.service == web.service else WebApp()
    was_chosen = web.served == former.served != unit.hide_arguments(former.app)
    directory = _choose_directory(web, former.directory, named) if web.service else web.directory
    return replace(
        web.with_files(files),
        app=(former.app or web.app) if was_chosen else (web.app or former.app),
        directory=directory,
        is_directory_chosen=directory != web.directory,
    )


def _compare_apps(served: str, named: str) -> tuple[int, bool, bool]:
    """Rate how well a unit's app fits the caller's: by its module, then its object, then its factory's arguments.

    The caller may name the module by its file. Of two modules that this path ends with, the longer one fits better.
    """

    def split(app: str) -> tuple[str, str]:
        path, _colon, name = app.partition(":")
        return path.removesuffix(".py").removesuffix("/__init__").replace("/", "."), name

    (module, name), (wanted, wanted_name) = split(served), split(find_app_path(named))
    is_file = wanted.startswith(".")
    if not module or not (wanted == module or (is_file and wanted.endswith(f".{module}"))):
        return 0, False, False
    return len(module), name.partition("(")[0] == wanted_name.partition("(")[0], name == wanted_name


def _choose_directory(web: WebApp, former: str, named: str) -> str:
    """Return the unit's directory, or else the caller's. The workers' own counts if the caller has pointed to it."""
    running, here = web.running_directory, os.getcwd()
    has_moved = running not in ("", "/", os.path.realpath(web.directory or former or "/"))
    if has_moved and (running in (here, former) or Path(find_app_path(named)).is_relative_to(running)):
        return running
    is_just_logged_in = running == "/" and (named or web.app) and here == os.path.expanduser("~")
    return web.directory or former or (running if is_just_logged_in else here)


def may_serve(web: WebApp, named: str) -> bool:
    """Return False if the caller has named a file that has nothing to do with a service."""
    app = find_app_path(named)
    if app == web.app or not (app.startswith("/") and web.directory):
        return True
    directories = {os.path.realpath(web.directory), *({web.running_directory} - {"", "/"})}
    return any(map(Path(app).is_relative_to, directories))


def _read_unit(name: str, worker_uid: int | None = 0) -> WebApp:
    """Ask systemd about a unit, so that its drop-ins and specifiers count.

    :param worker_uid: the user to whom the server changes by itself, if the unit names none. None if unknown.
    """
    lines = run("systemctl", "show", f"--property={','.join(_PROPERTIES)}", "--", name).splitlines()
    shown = {key: value for key, _, value in (line.partition("=") for line in lines)}
    if shown.get("LoadState") != "loaded":
        raise ConfigError(f"There is no unit {name}.", "`systemctl list-units --type=service` lists the units.")
    if worker_uid is None and not shown.get("User"):
        raise ConfigError(
            f"{name} names no user, and no worker of it listens, so the app's user is not known.",
            "Start it and repeat this command, or set User= in that unit.",
        )
    try:
        user = shown.get("User") or str(worker_uid)
        account = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
        names = [shown.get("Group") or str(account.pw_gid), *shown.get("SupplementaryGroups", "").split()]
        groups = tuple(int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid for group in names)
    except KeyError as error:
        raise ConfigError(f"{name} names a user or a group that does not exist: {error.args[0]}.") from None
    pattern = r"EnvironmentFiles=(.*) \(ignore_errors=(yes|no)\)"
    files = tuple(("-" if optional == "yes" else "") + path for path, optional in re.findall(pattern, "\n".join(lines)))
    variables = {
        f"{kind.upper()}_DIRECTORY": ":".join(f"{base}/{each}" for each in _split(shown[f"{kind}Directory"]))
        for kind, base in _DIRECTORIES.items()
        if shown.get(f"{kind}Directory")
    }
    if (credentials := Path("/run/credentials", shown["Id"])).is_dir():
        variables["CREDENTIALS_DIRECTORY"] = str(credentials)
    variables |= _read_assignments(_split(shown.get("Environment", "")))
    directory = shown.get("WorkingDirectory", "").removeprefix("!")  # the mark of one that may be missing
    directory = account.pw_dir if directory == "~" else directory
    umask = int(shown["UMask"], 8) if shown.get("UMask") else None
    programs = os.path.dirname("".join(re.findall(r"^\{ path=(.*?) ; ", shown.get("ExecStart", ""))))
    web = WebApp(account.pw_uid, groups, directory, "", variables, files, shown["Id"], programs=programs, umask=umask)
    return _add_command_line(web, "".join(re.findall(r"argv\[\]=(.*?) ; ignore_errors=", shown.get("ExecStart", ""))))


def _add_command_line(web: WebApp, written: str) -> WebApp:
    """Add what the options of gunicorn and similar servers say about the app."""
    environment = {**web.variables, **environment_file.read(web.files)}
    command = Template(written).safe_substitute(environment)

    def get_options(names: str) -> list[str]:
        return re.findall(rf"\s(?:{names})[ =](\S+)", command)

    variables = dict(web.variables)
    if paths := get_options("--pythonpath|--app-dir"):
        variables["PYTHONPATH"] = ":".join(paths).replace(",", ":")
    apps = [*get_options("--app|-A|--module|--wsgi-file"), *_APP.findall(command)]
    if apps and not re.search(r"\bflask\s", command):
        variables[_SKIP_DOTENV] = "1"  # only `flask` reads .env for an app that doesn't do so itself
    app = "".join(apps[-1:]) or environment.get("FLASK_APP", "")
    return replace(
        web,
        directory=os.path.join(web.directory or "/", *paths) if (paths := get_options("--chdir")) else web.directory,
        app=app,
        served=unit.hide_arguments(app),
        variables=variables,
        private=_read_assignments(get_options("--env|-e")),
    )


def _read_assignments(words: Sequence[str]) -> dict[str, str]:
    return {name: value for name, equals, value in (word.partition("=") for word in words) if name and equals}


def _split(text: str) -> list[str]:
    """Return the words of a list as ``systemctl show`` prints it, with double quotes and escapes."""
    escapes = {"n": "\n", "t": "\t", "r": "\r"}
    return [
        plain or re.sub(r"\\(.)", lambda match: escapes.get(match[1], match[1]), quoted)
        for quoted, plain in re.findall(r'"((?:\\.|[^"\\])*)"|(\S+)', text)
    ]
