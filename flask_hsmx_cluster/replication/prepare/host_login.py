"""Tests that the host app can still log in to its database, for the periodic audit (:mod:`..checks.audit`).

The app's pooled connections hide a refused login until it needs a new connection, as after a takeover.
"""

import re
from collections.abc import Iterator
from typing import Final

import psycopg
from psycopg.conninfo import conninfo_to_dict

from ...core.i18n.sentence import Sentence
from ...errors import Finding
from ..postgres.connections import CONNECT_TIMEOUT_S

#: Login errors that the host would get too. Others may be due to the agent's system user or environment.
_REFUSAL: Final = re.compile(
    r"FATAL:\s+((pg_hba.conf rejects|no pg_hba.conf entry|password authentication failed|permission denied for"
    r'|role "[^"]*" is not permitted to log in).{0,200})'
)


class HostLogin:
    """Tests whether the host application can log in with its SQLAlchemy database URL."""

    def __init__(self, url: str) -> None:
        self._dsn = re.sub(r"^(postgresql)\+\w+:", r"\1:", url)
        #: The last login test was inconclusive. The server logs each attempt, so no test runs until this is cleared.
        self.inconclusive = False
        self._has_worked = False

    @property
    def role(self) -> str:
        """The role in the URL; "" if it names none or cannot be read."""
        try:
            return str(conninfo_to_dict(self._dsn).get("user", ""))
        except psycopg.Error:
            return ""

    def findings(self) -> Iterator[Finding]:
        """Yield a finding if the server refuses the host."""
        if self.inconclusive:
            return
        try:
            if self.role:  # without a role in the URL, the host logs in under its system user's name
                psycopg.connect(
                    self._dsn, connect_timeout=CONNECT_TIMEOUT_S, application_name="hsmx_cluster audit"
                ).close()
                self._has_worked = True
        except psycopg.Error as error:
            # A wrong password proves nothing, because a configured URL only has to name the database.
            self.inconclusive = "authentication failed" in str(error) and not self._has_worked
            refusal = _REFUSAL.search(str(error))
            if refusal and not self.inconclusive:
                yield _explain_refusal(refusal[1])


def _explain_refusal(why: str) -> Finding:
    """The agent has the URL from its own start, so the app may serve with a newer one."""
    return Finding(
        "database_login",
        Sentence("The database refuses the firmware's login, as the agent knows it: %(why)s.", why=why),
        Sentence(
            "If the app has a new password or user, run `flask cluster agent install` and "
            "`flask cluster agent restart --within-s 60`. Otherwise correct %(part)s.",
            part="pg_hba.conf" if "pg_hba.conf" in why else Sentence("the firmware's role in PostgreSQL"),
        ),
    )
