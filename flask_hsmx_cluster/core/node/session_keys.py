"""Warns if the two web apps sign their sessions with different keys, so that a failover would log everybody out.

Only the web app knows its ``SECRET_KEY``. When it relays a message from the peer, the agent's reply asks it for salted
hashes of its keys. The agents keep these in memory, and exchange them in their reports (:mod:`.readiness`).
"""

from collections.abc import Iterator

from ..health.alarms import Alarm
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from ..rpc.dispatch import handles
from . import api
from .manager import Manager
from .part import AgentPart

#: The web app is asked again after this many seconds, because it may have restarted with another key.
ASK_INTERVAL_S = 10.0


class SessionKeyMonitor(AgentPart, Manager):
    """Compares this gateway's hashes with those in the peer's report."""

    own: api.SessionKeys | None = None
    peer: api.SessionKeys | None = None
    _asked_at = float("-inf")

    def ask_web_app(self) -> str:
        """Return the salt with which the web app is to hash its keys, or "" if it was asked lately."""
        if boot_time_s() - self._asked_at < ASK_INTERVAL_S or (settings := self._cluster.settings()) is None:
            return ""
        self._asked_at = boot_time_s()
        return settings.cluster_id

    @handles(api.ReportSessionKeys)
    def note_session_keys(self, request: api.ReportSessionKeys) -> None:
        self.own = api.SessionKeys(request.cookie, tuple(request.hashes)) if request.hashes else None

    def on_leave(self) -> None:
        self.own = self.peer = None

    def alarms(self) -> Iterator[Alarm]:
        own, peer = self.own, self.peer
        # Different cookie names raise no alarm: the manual recommends them for keeping the logins apart on purpose.
        if own and peer and own.cookie == peer.cookie and self._cluster.peer() and not _accept_each_other(own, peer):
            yield Alarm(
                "secret_key",
                "warning",
                Sentence("The gateways' apps have different values of SECRET_KEY. A failover would log everybody out."),
                Sentence("Give both apps the same SECRET_KEY, and restart the web app whose key has changed."),
            )


def _accept_each_other(own: api.SessionKeys, peer: api.SessionKeys) -> bool:
    """Return whether each app accepts the key with which the other signs, which is the first of its list."""
    return set(own.hashes[:1]) <= set(peer.hashes) and set(peer.hashes[:1]) <= set(own.hashes)
