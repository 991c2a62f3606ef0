"""A simulated pair measures nothing real, so its pages leave measured times out. Settings and limits stay."""

from ..flask_context import find_request, get_app
from .sentence import Sentence

_TIMES = ("ms", "seconds")
#: The agent's sentences whose time is a measurement begin like this.
MEASURING = (
    "%(address)s did not answer on %(name)s for",
    "%(peer)s did not answer for",
    "%(peer)s's machine stalled for",
    "%(questions)s probes of the virtual IP unanswered in the last",
    "Rows: %(rows)s, tables: %(tables)s, duration:",
    "The system clock was changed by",
    "The virtual IPs were announced",
    "This gateway replicates from %(peer)s again after a resync of",
    "This gateway's agent stalled for",
    "no heartbeat for",
    "no heartbeat from %(peer)s for",
    "no heartbeat on any link for",
    "writes were confirmed by this gateway only for",
)


def is_simulated() -> bool:
    """Return whether the present request is answered by a gateway of a simulated pair."""
    state = None if find_request() is None else get_app().extensions.get("hsmx_cluster")
    return state is not None and state.client.is_simulated is True


def leave_out_measured_times(text: str) -> str:
    """Return a text of the agent without its measured times, also those of the sentences inside it."""
    if not isinstance(text, Sentence):
        return text
    values = {name: leave_out_measured_times(value) for name, value in text.values.items()}
    if text.key.startswith(MEASURING):
        values |= {name: "…" for name in _TIMES if name in values}
    return Sentence(text.key, **values)
