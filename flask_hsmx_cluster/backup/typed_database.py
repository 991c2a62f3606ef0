"""Refuses a backup or a restore whose caller has named another database than the app's.

The commands load the app with the variables of its unit, so the caller's own would be ignored without a word.
"""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from typing import Final

from psycopg import ProgrammingError
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy.engine import URL

from ..core.database_address import SOCKET_DIRECTORY, DatabaseAddress, parse_database_url
from ..errors import RequestRefused

#: These mean the app's database even if the unit leaves them out, because the app may have a default.
_USUAL_VARIABLES: Final = ("DATABASE_URL", "SQLALCHEMY_DATABASE_URI", "FLASK_SQLALCHEMY_DATABASE_URI")
#: Matches a variable for a database's bare name. The value cannot tell, because the app's user often has that name too.
_NAME_VARIABLE: Final = re.compile(r"(.*_|PG)?(DB|DATABASE)(_?NAME)?")
#: Matches a variable for the database's host or port.
_SERVER_VARIABLE: Final = re.compile(r"(?P<prefix>.*_)?(DB|DATABASE|POSTGRES|POSTGRESQL|PG)_?(?P<part>HOST|PORT)")
#: These fill in what a URL leaves out.
_LIBPQ_VARIABLES: Final = ("PGHOST", "PGPORT", "PGDATABASE")
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")
#: Matches a database's or a host's name into which no password has slipped.
_PLAIN_NAME: Final = re.compile(r"[\w./:-]*")
_NOT_SHOWN: Final = "a database that is not shown, because its text may have a password"


def require_apps_database(url: str, apps_variables: Mapping[str, str]) -> None:
    """Check the variables that the caller has set, and that the app did not get.

    :param url: the database that the app uses.
    :raises RequestRefused: one that chooses the app's database names another one.
    """
    used = _locate(url, apps_variables)
    if used is None:
        return
    for name, typed in _read_typed_variables().items():
        apps = apps_variables.get(name)
        if typed in ("", apps):
            continue
        variables = {**apps_variables, name: typed}
        names_app = name in _USUAL_VARIABLES if apps is None else _locate(apps, apps_variables) == used
        if apps == used.database and _NAME_VARIABLE.fullmatch(name):
            other = f"the database {typed}" if re.fullmatch(r"[\w.-]+", typed) else _describe(typed, variables)
        elif _is_at(used, name, apps_variables) and not _is_at(used, name, variables):
            other = f"the database {used.database} at {typed}" if _PLAIN_NAME.fullmatch(typed) else _NOT_SHOWN
        elif name in _LIBPQ_VARIABLES and _locate(url, variables) != used:
            other = _describe(url, variables)
        elif names_app and _locate(typed, variables) != used:
            other = _describe(typed, variables)
        else:
            continue
        raise RequestRefused(
            f"Your {name} names {other}, but the app's unit uses {_describe(url, apps_variables)}.",
            f"Nothing was changed. This command works only on the app's database. For that one, unset {name}. "
            "For another one, use pg_dump or pg_restore.",
        )


def _read_typed_variables() -> dict[str, str]:
    """Return this process's variables, without those that ``flask`` has added from a developer's files."""
    added: set[tuple[str, str]] = set()
    with suppress(ImportError, OSError):
        dotenv = import_module("dotenv")
        for file in (".env", ".flaskenv"):
            added.update(dotenv.dotenv_values(dotenv.find_dotenv(file, usecwd=True)).items())
    return {name: value for name, value in os.environ.items() if (name, value) not in added}


def _locate(url: str, variables: Mapping[str, str]) -> DatabaseAddress | None:
    """Return an address that is equal for all usual ways to write it, or None if the text names no database."""
    try:
        backend, host, port, database = _parse(url, variables)
    except ValueError:
        return None
    database = database or variables.get("PGDATABASE", "")
    return DatabaseAddress("postgresql" if backend == "postgres" else backend, _normalize_host(host), port, database)


def _parse(text: str, variables: Mapping[str, str]) -> DatabaseAddress:
    """Read a URL, or libpq's other form, such as ``dbname=hotel``."""
    with suppress(ProgrammingError):
        if "://" not in text and "dbname" in (keywords := conninfo_to_dict(text)):
            query = {keyword: str(value) for keyword, value in keywords.items()}
            return parse_database_url(URL.create("postgresql", query=query), variables)
    return parse_database_url(text, variables)


def _normalize_host(host: str) -> str:
    host = SOCKET_DIRECTORY if host in _LOOPBACK else host
    return os.path.realpath(host) if host.startswith("/") else host


def _is_at(address: DatabaseAddress, name: str, variables: Mapping[str, str]) -> bool:
    """Return whether a variable has this address's host or port.

    One such as ``REPORTS_DB_HOST`` counts only if a variable with its prefix has the database's name.
    """
    if not (value := variables.get(name)) or not (found := _SERVER_VARIABLE.fullmatch(name)):
        return False
    if (prefix := found["prefix"]) and address.database not in (
        each for other, each in variables.items() if other.startswith(prefix)
    ):
        return False
    return _normalize_host(value) == address.host if found["part"] == "HOST" else value == str(address.port)


def _describe(url: str, variables: Mapping[str, str]) -> str:
    address = _locate(url, variables)
    if address is None or url.count("@") > 1:  # a part of the password may have been taken for the host
        return _NOT_SHOWN
    if address.backend != "postgresql":
        return f"the {address.backend} database {address.database}".rstrip()
    if not _PLAIN_NAME.fullmatch(address.database + address.host):
        return _NOT_SHOWN
    return f"the database {address.database} (at {_parse(url, variables).host}, port {address.port})"
