"""What root's commands need from the host's app: the child's answers, and the app that stands for it in the command."""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import get_type_hints

from blinker import NamedSignal
from flask import Flask, current_app

from .. import extension, signals
from ..config import Config, ConfigVars
from ..core.agent_config import AgentConfig
from ..core.values import Json, read, write
from ..core.web.state import EXTENSION_KEY, get_app
from ..entry_point import NAME, has_command
from ..errors import ClusterError
from ..firewall.host_app import HostFirewall
from ..history.support_file import find_app_secrets
from ..replication.api import Coverage
from ..replication.scope.declare import DeclaredScope
from ..replication.scope.host_app import HostDatabase, host_database
from ..replication.scope.scope import Scope
from .app_process import AppProcess
from .footprint import Footprint


class Answers:
    """Runs in the child. Each method returns JSON data.

    :param load: drops root, loads the app and pushes its context. It returns None, or else what has failed.
    """

    def __init__(self, load: Callable[[], Json | None]) -> None:
        self._load = load

    def load(self) -> Json | None:
        return self._load()

    def has_command(self, args: list[str]) -> bool:
        return has_command(get_app(), args)

    def has_only_hosts_commands(self) -> bool:
        return EXTENSION_KEY not in current_app.extensions and NAME in current_app.cli.commands

    def footprint(self) -> object:
        return write(Footprint.take(current_app))

    def config(self) -> Json:
        values = vars(replace(extension.state().config, firmware_version=""))
        return {name: str(value) if isinstance(value, Path) else write(value) for name, value in values.items()}

    def firmware(self) -> str:
        return extension.state().config.firmware()

    def agent_config(self) -> str:
        return extension.state().agent_config().to_json()

    def secrets(self) -> list[str]:
        return sorted(find_app_secrets())

    def database_url(self) -> str | None:
        return host_database().url()

    def scope(self) -> str:
        return host_database().declared().scope.to_json()

    def coverage(self) -> Coverage:
        return host_database().coverage()

    def firewall_rules(self) -> list[object]:
        rules = [rule for function in extension.state().part(HostFirewall).rule_functions for rule in function()]
        return [dict(rule) if isinstance(rule, Mapping) else None for rule in rules]

    def send_signal(self, name: str, keywords: Json) -> bool:
        """Return whether the signal has receivers."""
        signal: NamedSignal = getattr(signals, name)
        signals.send_safely(signal, get_app(), **keywords)
        return signal.has_receivers_for(get_app())


@dataclass(frozen=True)
class _Database(HostDatabase):
    child: AppProcess

    def url(self) -> str | None:
        url: str | None = self.child.ask(Answers.database_url)
        return url

    def declared(self) -> DeclaredScope:
        return DeclaredScope(Scope.from_json(self.child.ask(Answers.scope)))

    def coverage(self) -> Coverage:
        coverage: Coverage = self.child.ask(Answers.coverage)
        return coverage


def make_proxy_app(child: AppProcess) -> Flask:
    """Return an app that has nothing but the extension, and passes on to the child whatever needs the host's code.

    :raises ConfigError: the host's app lacks the extension.
    """
    config = _fetch_config(child)
    app = Flask(__name__)
    app.config.update({ConfigVars.CONTROL_SOCKET: config.control_socket, ConfigVars.URL_PREFIX: ""})
    # The support file searches the configuration for secrets to redact.
    app.config.update({f"{number}_SECRET": secret for number, secret in enumerate(child.ask(Answers.secrets))})
    extension.HSMXCluster(
        app, permission=lambda _action: False, firmware_version=config.firmware_version, register_blueprint=False
    )
    app.extensions[EXTENSION_KEY] = replace(
        app.extensions[EXTENSION_KEY],
        config=config,
        agent_config=lambda: AgentConfig.from_json(child.ask(Answers.agent_config)),
        parts=(
            _Database(None, None, {}, None, config.local_interfaces, config.shared_tables, child),
            config.files,
            HostFirewall([partial(child.ask, Answers.firewall_rules)]),
        ),
    )
    for name, signal in vars(signals).items():
        if isinstance(signal, NamedSignal):
            signal.connect(partial(_forward_signal, child, name), app, weak=False)
    return app


def _fetch_config(child: AppProcess) -> Config:
    data = child.ask(Answers.config)
    hints = {**get_type_hints(Config), "firmware_version": str}
    values: Json = {name: Path(data[name]) if hint is Path else read(hint, data[name]) for name, hint in hints.items()}
    return replace(Config(**values), firmware_version=partial(child.ask, Answers.firmware))


def _forward_signal(child: AppProcess, name: str, _app: Flask, /, **keywords: object) -> None:
    try:
        has_receivers = child.ask(Answers.send_signal, name, keywords)
    except ClusterError as error:  # `watch` must not go on without its receivers
        raise SystemExit(error.message) from None
    if has_receivers:
        child.exit_timeout_s = math.inf  # a receiver may have left its work to a thread
