"""The Flask extension: connects an app to this gateway's agent."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal
from urllib.parse import urlsplit

from flask import Blueprint, Flask, Response, appcontext_pushed, current_app, has_request_context
from sqlalchemy import Engine, MetaData
from werkzeug.routing import BuildError

from . import signals, user
from .config import Config, ConfigVars, FirmwareVersion
from .control import ControlClient
from .entry_point import command_for
from .errors import ConfigError
from .event_feed import EventFeed
from .firewall.check import check, stated
from .firewall.rules import Peer, Service, Use
from .hooks import CheckFunction, HookFunction, Registered, Step
from .replication.coverage import Coverage, cover
from .replication.declare import Declared, read
from .replication.host_database import Models, hide_from_alembic, is_postgresql, models, url_of
from .replication.rules import Declaration, rules_where
from .role_cache import Role, RoleCache
from .services.config import Check, Hook, ServicesConfig
from .verbs import VERBS

if TYPE_CHECKING:
    from .agent.config import AgentConfig

#: The permission that a request needs.
Action = Literal["view", "administer"]
#: The host's decision whether the present user may. Only ``True`` lets somebody in.
Permission = Callable[[Action], bool]
#: Returns the name of the present request's user; None or empty if there is none.
UserName = Callable[[], str | None]

log = logging.getLogger(__name__)
_EXTENSION = "hsmx_cluster"
#: Returns the rules of the host's own firewall.
FirewallRules = Callable[[], Iterable[Mapping[str, Any]]]
#: Events fetched per request.
EVENTS_AT_ONCE = 100


@dataclass(frozen=True)
class _State:
    """The extension's state for one app.

    :param database: a Flask-SQLAlchemy object, an SQLAlchemy engine, or None.
    :param metadata: the host's tables, if it has given them itself.
    :param declarations: the declarations made with :meth:`HSMXCluster.scope`, by table.
    :param firewall_rules: the function that returns the host's firewall rules; at most one.
    :param hooks: the registrations made with :meth:`HSMXCluster.hook` and :meth:`HSMXCluster.health_check`.
    """

    config: Config
    client: ControlClient
    permission: Permission | None
    database: Any
    metadata: MetaData | None
    declarations: Mapping[str, Declaration]
    hooks: Sequence[Registered]
    blueprint: Blueprint
    firewall_rules: Sequence[FirewallRules]
    user: UserName

    def user_name(self) -> str:
        """Return the name of the present user, of a request or of the command line; empty if it is unknown."""
        if not has_request_context():
            return user.current()
        try:
            name = self.user()
            return "" if name is None else user.cleaned(str(name))
        except Exception:  # a failover must not depend on it
            log.exception("The host's user callable has failed")
            return ""

    def allows(self, action: Action) -> bool:
        """Return whether the present user may do this. Anything but a plain ``True`` of the host means no."""
        return self.permission is None or self.permission(action) is True

    def database_url(self) -> str | None:
        """Return the URL of the host's database, or None."""
        return self.config.database_url or url_of(self.database)

    def models(self) -> Models:
        """Return the host's tables."""
        return models(self.database, self.metadata, self.config.database_url)

    def tables(self) -> MetaData | None:
        """Return the tables of the shared database, or None."""
        return self.models().shared

    def declared(self) -> Declared:
        """Return the replication scope as currently declared.

        :raises ConfigError: a declaration cannot work; names table and field.
        """
        found = self.models()
        return read(found.shared, self.declarations, rules_where(self.config.local_interfaces), found.elsewhere)

    def coverage(self) -> Coverage:
        """Return what is shared of each table and field, and why.

        :raises ConfigError: a declaration cannot work; names table and field.
        """
        return cover(self.tables(), self.declared(), replicable=is_postgresql(self.database_url()), call=self.call)

    def call(self, verb: str, **arguments: Any) -> dict[str, Any]:
        """Call the agent, then send the verb's signal."""
        with user.acting(self.user_name() if VERBS[verb].changes else ""):
            result = self.client.call(verb, **arguments)
        if VERBS[verb].signal and not arguments.get("dry_run"):
            signal_name, *names = VERBS[verb].signal
            signal = getattr(signals, signal_name)
            app = current_app._get_current_object()  # type: ignore[attr-defined]
            known = {**arguments, **result}
            try:
                signal.send(app, **{name: known.get(name) for name in names})
            except Exception:  # the verb has succeeded, and its result, such as a pairing code, must reach the caller
                log.exception("A receiver of the signal %s has failed", signal.name)
        return result

    @cached_property
    def event_feed(self) -> EventFeed:
        return EventFeed(self.client, EVENTS_AT_ONCE)

    def send_events(self, after: int | None) -> int:
        """Send the signals of the events after an id; see :meth:`HSMXCluster.send_events`."""
        events, cursor = self.event_feed.read(after)
        app = current_app._get_current_object()  # type: ignore[attr-defined]
        for event in events:
            signals.send_event(app, event)
        return cursor


class HSMXCluster:
    """Make a Flask-based gateway part of an active/passive cluster.

    One object may serve several apps; per-app state is kept in ``app.extensions``.

    :param app: call :meth:`init_app` on this app at once.
    :param db: a Flask-SQLAlchemy object, an SQLAlchemy engine, or None: the host has no database. The
        agent learns its URL from it; the web app does not use it.
    :param permission: called with ``"view"`` or ``"administer"`` for every page and API request; returns
        True if the present user may. It may also ``abort()``, for example with a redirect to a login page.
    :param allow_unprotected: explicitly allow anybody who reaches the pages to use them.
    :param firmware_version: text or callable; instead of the key ``HSMX_CLUSTER_FIRMWARE_VERSION``.
    :param register_blueprint: False if the host registers :attr:`blueprint` itself, under its own prefix.
    :param metadata: SQLAlchemy's description of the host's tables; that of a Flask-SQLAlchemy ``db`` is found.
    :param scope: by ``table`` or ``schema.table`` what is shared, for tables whose ``info`` cannot say it.
    :param user: returns the name of the present request's user, which events and revisions record. Without it,
        Flask-Login's current user is asked if the app has one.
    """

    def __init__(
        self,
        app: Flask | None = None,
        db: Any = None,
        *,
        permission: Permission | None = None,
        allow_unprotected: bool = False,
        firmware_version: FirmwareVersion | None = None,
        register_blueprint: bool = True,
        metadata: MetaData | None = None,
        scope: Mapping[str, Declaration] | None = None,
        user: UserName | None = None,
    ) -> None:
        from .web.blueprint import create_blueprint

        self._db = db
        self._permission = permission
        self._user = user
        self._allow_unprotected = allow_unprotected
        self._firmware_version = firmware_version
        self._register_blueprint = register_blueprint
        self._metadata = metadata
        self._declarations = dict(scope or {})
        self._hooks: list[Registered] = []
        self._firewall_rules: list[FirewallRules] = []
        self._roles: dict[Path, RoleCache] = {}
        #: The pages, the REST API and the other gateway's endpoints.
        self.blueprint: Blueprint = create_blueprint()
        if app is not None:
            self.init_app(app)

    def init_app(
        self,
        app: Flask,
        db: Any = None,
        *,
        permission: Permission | None = None,
        metadata: MetaData | None = None,
        user: UserName | None = None,
    ) -> None:
        """Set up an app. ``db``, ``permission``, ``metadata`` and ``user`` override those given to the constructor.

        :raises ConfigError: a configuration key is wrong, or there is no permission callable.
        """
        from .web import layout, read_only, sessions

        if _EXTENSION in app.extensions:
            raise ConfigError("HSMXCluster.init_app was called twice for this app.", "Call it once.")
        permission = permission or self._permission
        if permission is None and not self._allow_unprotected:
            raise ConfigError(
                "HSMXCluster has no permission callable: anybody could fail over this gateway.",
                "Give permission=..., or state allow_unprotected=True.",
            )
        if permission is not None and not callable(permission):
            raise ConfigError("permission must be a callable.", "It is called with 'view' or 'administer'.")
        user = user or self._user or _flask_login_user
        if not callable(user):
            raise ConfigError("user must be a callable.", "It returns the name of the present user, or None.")
        config = Config.load(
            app.config, firmware_version=self._firmware_version, register_blueprint=self._register_blueprint
        )
        database = _checked_database(self._db if db is None else db)
        app.extensions[_EXTENSION] = _State(
            config,
            ControlClient(config.control_socket),
            permission,
            database,
            _checked_metadata(self._metadata if metadata is None else metadata),
            self._declarations,
            self._hooks,
            self.blueprint,
            self._firewall_rules,
            user,
        )
        app.cli.add_command(command_for(app))
        if self._register_blueprint:
            app.register_blueprint(self.blueprint, url_prefix=config.url_prefix)
        self._roles[config.control_socket] = RoleCache(config.control_socket)
        layout.register(app)
        read_only.register(app)
        sessions.register(app)
        hide_from_alembic()
        appcontext_pushed.connect(hide_from_alembic, app)

    def scope(self, table: str, declaration: Declaration) -> None:
        """Declare what of a table is shared, instead of ``info={"cluster": ...}`` on the table itself.

        :param table: ``table`` or ``schema.table``, as in the database; or a pattern such as ``kea.*``.
        :param declaration: ``"shared"``, ``"bulk"``, ``"local"``, ``Shared(...)`` or ``Local(...)``.
        :raises ConfigError: the table was declared here before.
        """
        if table in self._declarations:
            raise ConfigError(f"Table {table!s:.80} is declared twice by scope().", "Declare it once.")
        self._declarations[table] = declaration

    def hook(
        self, step: Step, *, order: int = 0, limit_s: float = 1.0, name: str = ""
    ) -> Callable[[HookFunction], HookFunction]:
        """Decorator: call a function at each change of role.

        It is called in a process of its own, in an app context, with a :class:`.RoleChange`. Addresses wait for
        ``before_active``, and a hand-over for ``before_passive``: a second at most.

        :param step: ``before_active``, ``after_active``, ``before_passive`` or ``after_passive``.
        :param order: lower ones are called first.
        :param limit_s: it is killed after this time, s.
        :param name: its display name; the function's name if empty.
        :raises ConfigError: step, limit or name cannot be used.
        """

        def register(function: HookFunction) -> HookFunction:
            word = name or getattr(function, "__name__", "")
            self._hooks.append(Registered(function, Hook(word, step, order, limit_s, number=len(self._hooks))))
            return function

        return register

    def health_check(
        self,
        name: str,
        check: CheckFunction | Sequence[str],
        *,
        every_s: float = 5.0,
        limit_s: float = 2.0,
        moves_role: bool = False,
    ) -> None:
        """Register a periodic health check, which runs in either role.

        :param check: a function, which fails by returning False or raising; or a command, which ends with 0 if all is
            well.
        :param every_s: the pause between two runs, s.
        :param limit_s: it is killed after this time, s, and counts as failed.
        :param moves_role: a gateway where it fails hands over to one where it does not. Only for what an active and a
            passive gateway would find alike: a disk, a card; not what only the active one can do.
        :raises ConfigError: an argument is invalid.
        """
        function, command = (check, ()) if callable(check) else (None, tuple(check))
        number = -1 if command else len(self._hooks)
        self._hooks.append(Registered(function, Check(name, every_s, limit_s, moves_role, command, number)))

    def firewall_rules(self, function: FirewallRules) -> FirewallRules:
        """Decorator: register a function that returns the host's firewall rules, to be checked with the kernel's.
        It is called in an app context at each check.

        Each rule that lets somebody in is a mapping: ``protocol`` (``tcp`` or ``udp``), ``port``, ``source`` (an
        address, a network, or empty: anybody), ``note``, and ``for_others`` (True: it is meant for guests or
        administrators).
        """
        self._firewall_rules[:] = [function]
        return function

    def firewall(self, peers: Sequence[str] = ()) -> dict[str, Any]:
        """Return the rules that the peer needs, and findings about rules that allow more.

        :param peers: its addresses; none: those of the settings in force.
        :raises AgentUnavailable: the agent does not run.
        """
        return firewall(peers)

    def role(self) -> Role:
        """Return ``active``, ``passive``, ``standalone`` (in no cluster) or ``unknown`` (the agent does not answer).

        It never raises, and may be a second old. It needs an app context only if this object serves several gateways.
        """
        app_state = current_app.extensions.get(_EXTENSION) if current_app else None
        if app_state is not None and app_state.config.control_socket in self._roles:
            return self._roles[app_state.config.control_socket].get()
        return next(iter(self._roles.values())).get() if len(self._roles) == 1 else "unknown"

    def is_active(self) -> bool:
        """Return whether :meth:`role` is ``active``."""
        return self.role() == "active"

    def status(self) -> dict[str, Any]:
        """Return the agent's whole status. For a badge in the host's own pages, use :meth:`role`.

        :raises AgentUnavailable: the agent does not run.
        :raises RequestRefused: this user has made more than 50 requests a second.
        """
        return state().call("status")

    def send_events(self, after: int | None = None) -> int:
        """Send the signals for the agent's new events; see :mod:`.signals`.

        :param after: the result of the last call; None sends nothing and returns the newest event's id.
        :raises AgentUnavailable: the agent does not run.
        """
        return state().send_events(after)

    def refused_write(self, error: BaseException) -> Response | None:
        """Return the page for a write refused on a passive gateway, for the host's handler of database errors.

        :param error: SQLAlchemy's, or the driver's; None is returned if it is not a write refused for that reason.
        """
        from .web import read_only

        return read_only.refused_write(error)

    def agent_config(self) -> AgentConfig:
        """Return the configuration that ``flask cluster agent`` passes to the agent."""
        return agent_config()


def state() -> _State:
    """Return the current app's state.

    :raises ConfigError: there is no current app, or ``init_app`` was not called for it.
    """
    if not current_app:
        raise ConfigError("HSMXCluster needs a Flask app context.", "Use `with app.app_context():`.")
    found = current_app.extensions.get(_EXTENSION)
    if not isinstance(found, _State):
        raise ConfigError(
            f"HSMXCluster is not set up for the app {current_app.name!r}.", "Call cluster.init_app(app) first."
        )
    return found


def firewall(peers: Sequence[str] = ()) -> dict[str, Any]:
    """Return the agent's firewall report, with the findings about the host's own rules first.

    :raises ConfigError: the host's function fails, or returns an invalid rule.
    """
    found = state()
    report = found.call("firewall", peers=list(peers))
    services = [Service(Use(service["use"]), service["protocol"], service["port"]) for service in report["services"]]
    sources = {rule["source"]: Peer(ip_address(rule["source"])) for rule in report["rules"]}
    findings = [
        finding.as_dict()
        for function in found.firewall_rules
        for finding in check(stated(_host_rules(function)), services, list(sources.values()))
    ]
    return {**report, "findings": [*findings, *report["findings"]]}


def _host_rules(function: FirewallRules) -> list[Any]:
    try:
        return list(function())
    except Exception as error:
        log.exception("The rules of the host's firewall cannot be read")
        raise ConfigError(
            f"The host's firewall rules cannot be read: {type(error).__name__}.", "See the web app's log."
        ) from error


def agent_config(hook_runner: Sequence[str] = ()) -> AgentConfig:
    """Return the agent's configuration for the current app.

    :param hook_runner: the command that loads this app and calls its hooks.
    """
    from .agent.config import AgentConfig

    found = state()
    config = found.config
    return AgentConfig(
        state_dir=str(config.state_dir),
        control_socket=str(config.control_socket),
        firmware_version=config.firmware(),
        peer_path=_path_of("peer"),
        pair_path=_path_of("pair"),
        http_port=config.http_port,
        heartbeat_port=config.heartbeat_port,
        allowed_uids=config.allowed_uids,
        database_url=found.database_url(),
        node_name=config.node_name,
        log_level=config.log_level,
        language=config.language,
        scope=_scope(found),
        synchronous=config.synchronous,
        conntrack=config.conntrack,
        passive_internet=config.passive_internet,
        services=_services(found, hook_runner),
        pppd=str(config.pppd),
        own_addresses=config.own_addresses,
        firewall=config.firewall,
        files=config.files.to_json() if config.files.trees else "",
        https=config.https,
        arbiter=config.arbiter.to_json() if config.arbiter else "",
    )


def _services(found: _State, hook_runner: Sequence[str]) -> str:
    """Return services, hooks and checks as JSON; empty if there are none."""
    registered = [entry.stated for entry in found.hooks]
    if not hook_runner and any(entry.number >= 0 for entry in registered):
        log.warning("Functions are not called: the agent was not started by `flask cluster agent`")
        registered = [entry for entry in registered if entry.number < 0]
    hooks = [entry for entry in registered if isinstance(entry, Hook)]
    checks = [entry for entry in registered if isinstance(entry, Check)]
    config = found.config
    stated = ServicesConfig(
        config.services, (*config.hooks, *hooks), tuple(checks), tuple(hook_runner), config.guest_checks
    )
    return stated.to_json() if stated else ""


def _scope(found: _State) -> str:
    """Return the replication scope as JSON; empty if nothing can be replicated."""
    known = found.tables() is not None or found.declarations
    return found.declared().scope.to_json() if known and is_postgresql(found.database_url()) else ""


def _path_of(view: str) -> str:
    """Return the URL path of a peer endpoint, wherever the host has put the blueprint."""
    for endpoint, function in current_app.view_functions.items():
        if getattr(function, "hsmx_relay", None) == view:
            # url_for needs a request, which TRUSTED_HOSTS or the host's hooks might reject.
            urls = current_app.url_map.bind("localhost", current_app.config["APPLICATION_ROOT"])
            values: dict[str, Any] = {}
            if any(rule.arguments for rule in current_app.url_map.iter_rules(endpoint)):
                current_app.inject_url_defaults(endpoint, values)
            with suppress(BuildError):
                return "/" + urlsplit(urls.build(endpoint, values)).path.lstrip("/")
            raise ConfigError(
                "The blueprint's URL has a variable part, so that the other gateway could not reach this one.",
                "Register it without: app.register_blueprint(cluster.blueprint, url_prefix=...).",
            )
    raise ConfigError(
        "The blueprint is not registered, so that the other gateway could not reach this one.",
        "Register it: app.register_blueprint(cluster.blueprint, url_prefix=...).",
    )


def _flask_login_user() -> str | None:
    """Return the name of Flask-Login's current user. ``get_id()`` is not asked: it may be a session's secret."""
    flask_login = sys.modules.get("flask_login")
    if flask_login is None or not hasattr(current_app, "login_manager"):
        return None
    present = flask_login.current_user
    if not getattr(present, "is_authenticated", False):
        return None
    names = (getattr(present, attribute, None) for attribute in ("username", "name", "email", "id"))
    return next((str(name) for name in names if name), None)


def _checked_database(db: Any) -> Any:
    if db is None or isinstance(db, Engine) or hasattr(type(db), "engine"):
        return db
    raise ConfigError(
        f"db is neither a Flask-SQLAlchemy object nor an SQLAlchemy engine, but {type(db).__name__}.",
        f"Give db=None and set {ConfigVars.DATABASE_URL} if the database is reached otherwise.",
    )


def _checked_metadata(metadata: Any) -> MetaData | None:
    if metadata is None or isinstance(metadata, MetaData):
        return metadata
    raise ConfigError(
        f"metadata is not an SQLAlchemy MetaData, but {type(metadata).__name__}.",
        "Give the metadata of your models: Base.metadata.",
    )
