"""Examines a release that is installed but not started: what it declares, and whether its migrations have run.

Each question is a new process of the app's user. It can only read the database, because an app may migrate as it
starts.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from ..core.linux.interpreter import PopenArguments
from ..errors import RequestRefused, cause_of
from ..installation.machine import find_flask_command
from ..installation.web_app import WebApp
from ..replication.migration.api import Model
from ..replication.migration.cli_directory import READ_ONLY, build_listing_command, choose_directory
from ..startup.loader import REPORT_FD
from .release import Release

#: How long the app may take to answer a question, in seconds.
TIMEOUT_S: Final = 120.0
#: cron and sudo may leave out some of these.
_SYSTEM_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PRINT_VERSION: Final = "from flask_hsmx_cluster.version import __version__; print(__version__)"
_UNKNOWN_REVISION: Final = re.compile(r"Can't locate revision identified by '(.*?)'")
#: A line of ``alembic current`` or ``heads``, such as "3f2a9c1d7b40 (head)".
_REVISION: Final = re.compile(r"^([\w.-]+)((?: \([^()]*\))*)$", re.MULTILINE)
#: A frame of a traceback that shows that the app runs Alembic as it starts.
_IN_ALEMBIC: Final = "/alembic/command.py"
#: No migration cures these.
_FAULTS_OF_CODE: Final = ("ImportError", "ModuleNotFoundError", "SyntaxError", "IndentationError", "NameError")


class UnknownRevision(RequestRefused):
    """The installed release lacks a migration that the database has run."""

    def __init__(self, revision: str) -> None:
        super().__init__(f"The installed release does not know the database's revision {revision}.")


class NotLoaded(RequestRefused):
    """The installed release cannot be loaded."""

    def __init__(self, cause: str) -> None:
        super().__init__(f"The installed release cannot be loaded: {cause}.")
        self.cause = cause


@dataclass(frozen=True)
class Examination:
    """What is known about the installed release.

    :param release: None if it loads only after its migration.
    :param is_migrated: whether the database has all its migrations; None if that is not known.
    """

    release: Release | None
    is_migrated: bool | None


class _Answer(NamedTuple):
    has_failed: bool
    output: str


def build_path(given: str) -> str:
    """Return a ``PATH`` on which the programs of the app's Python environment come first."""
    own = (sysconfig.get_path("scripts"), os.path.dirname(sys.executable))
    return ":".join(dict.fromkeys(filter(None, (*own, *given.split(":"), *_SYSTEM_PATH.split(":")))))


class InstalledApp:
    """The app's files, as they are now.

    :param migrate: the program that applies its migrations; empty if the operator has named none.
    :param revision: the database's revision, if the agent knows it.
    """

    def __init__(self, web: WebApp, migrate: Sequence[str], revision: str | None = None) -> None:
        self._web = web
        self._revision = revision
        self._migrate = migrate
        self._flask = find_flask_command()

    def examine(self) -> Examination:
        """Load the release, and compare its migrations with the database.

        :raises NotLoaded: it cannot be loaded, and its migration would not help.
        :raises UnknownRevision: it is older than the database.
        """
        try:
            return Examination(self._load(READ_ONLY), self._check_migrations())
        except NotLoaded as error:
            if error.cause.startswith(_FAULTS_OF_CODE):
                raise
        if _IN_ALEMBIC in self._ask([*self._flask, "routes"], READ_ONLY).output:
            return Examination(None, is_migrated=False)
        try:
            return Examination(self.load(), self._check_migrations())  # it may write local rows as it starts
        except NotLoaded:
            is_script = self._migrate and not self._is_alembic()
            if not is_script and self._check_migrations() is not False:
                raise
            return Examination(None, is_migrated=False)

    def load(self) -> Release:
        """Load the release as the agent does.

        :raises NotLoaded: that fails.
        """
        return self._load({})

    def read_models(self) -> tuple[Model, ...]:
        """Return the release's models; none if it does not tell."""
        output = self._ask([*self._flask, "cluster", "coverage", "--json"], {}).output
        with suppress(ValueError, TypeError, KeyError):
            coverage, _end = json.JSONDecoder().raw_decode(output[f"\n{output}".index("\n{\n") :])
            tables = ((*each["name"].split(".", 1), each["fields"]) for each in coverage["tables"] if each["fields"])
            return tuple(Model(schema, name, tuple(each["name"] for each in fields)) for schema, name, fields in tables)
        return ()

    @cached_property
    def migration_account(self) -> PopenArguments:
        """The user, variables and directory for the program that migrates.

        :raises RequestRefused: it would not find its migrations.
        """
        account = self._build_account()
        return {**account, "cwd": choose_directory(self._migrate, account, self._web.directory)}

    def _build_account(self) -> PopenArguments:
        account = self._web.build_popen_arguments()
        account["env"]["PATH"] = build_path(account["env"].get("PATH", ""))
        return account

    def _load(self, variables: dict[str, str]) -> Release:
        with tempfile.TemporaryFile() as file:
            descriptor = file.fileno()
            variables = {**variables, REPORT_FD: str(descriptor)}
            answer = self._ask([*self._flask, "cluster", "agent"], variables, pass_fds=[descriptor])
            file.seek(0)
            text = file.read()
        with suppress(ValueError, TypeError, KeyError):
            report = json.loads(text)
            if report["config"] is None:
                raise NotLoaded(report["failure"]["cause"])
            version = self._ask([sys.executable, "-P", "-c", _PRINT_VERSION], {}).output
            return Release.from_config(report["config"]["agent"], _get_last_line(version))
        raise NotLoaded(_get_last_line(answer.output).rstrip(".") or "its process has ended without an answer")

    def _check_migrations(self) -> bool | None:
        """Return whether the database is at Alembic's heads; None if that does not settle it."""
        if self._is_alembic():
            return self._compare_with_heads(self._migrate, self.migration_account)
        account = self._build_account()
        has_ini = os.path.exists(os.path.join(self._web.directory, "alembic.ini"))
        for tool in ([*self._flask, "db"], *[["alembic"]] * has_ini):
            if self._compare_with_heads([*tool, "upgrade"], account) is False:
                return False
        return None  # the operator's script may do more than Alembic knows of

    def _is_alembic(self) -> bool:
        """Return whether the operator's program is one that can also list the migrations."""
        if not self._migrate:
            return False
        return build_listing_command(self._migrate, "current") != build_listing_command(self._migrate, "heads")

    def _compare_with_heads(self, upgrade: Sequence[str], account: PopenArguments) -> bool | None:
        def ask(action: str) -> _Answer:
            program = build_listing_command(upgrade, action) or ["false"]
            answer = self._ask(program, READ_ONLY, account)
            needs_writes = answer.has_failed and re.search("read-?only", answer.output, re.IGNORECASE)
            return self._ask(program, {}, account) if needs_writes else answer

        if (current := ask("current")).has_failed:
            # Depending on the app's logging, Flask-Migrate fails at an unknown revision without a word.
            if (
                self._revision
                and "No such command" not in current.output
                and not (history := ask("history")).has_failed
            ):
                _require_known(self._revision, history.output)
            return None
        applied = dict(_REVISION.findall(current.output))
        if (not applied and not self._migrate) or (heads := ask("heads")).has_failed:
            return None  # the app's tables may not be Alembic's
        return all(revision in applied for revision, marks in _REVISION.findall(heads.output) if "head)" in marks)

    def _ask(
        self,
        program: Sequence[str],
        variables: dict[str, str],
        account: PopenArguments | None = None,
        pass_fds: Sequence[int] = (),
    ) -> _Answer:
        """Run a program as the app. It prints to a file, because a child of the app could keep a pipe open.

        :raises UnknownRevision: Alembic has said so.
        """
        account = account or self._build_account()
        account = {**account, "env": account["env"] | variables}
        with tempfile.TemporaryFile("w+", errors="replace") as file:
            try:
                done = subprocess.run(
                    program,
                    stdin=subprocess.DEVNULL,
                    stdout=file,
                    stderr=file,
                    pass_fds=pass_fds,
                    start_new_session=True,
                    timeout=TIMEOUT_S,
                    check=False,
                    **account,
                )
            except subprocess.TimeoutExpired:
                return _Answer(True, f"it takes more than {TIMEOUT_S:.0f} s")
            except OSError as error:
                return _Answer(True, f"{program[0]} cannot be started: {cause_of(error)}")
            file.seek(0)
            output = file.read()
        if unknown := _UNKNOWN_REVISION.search(output):
            raise UnknownRevision(unknown[1])
        return _Answer(done.returncode != 0, output)


def _require_known(revision: str, history: str) -> None:
    """Raise :class:`UnknownRevision` unless Alembic's history names each of the database's heads."""
    for head in revision.split(", "):
        if head not in re.split(r"[\s,]+", history):
            raise UnknownRevision(head)


def _get_last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2]
