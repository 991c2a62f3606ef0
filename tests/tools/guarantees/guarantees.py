"""``docs/reference/guarantees.md``: the bounds from the decision code."""

from flask_hsmx_cluster.core.decision.bounds import Bound, Fault, Site, bound
from flask_hsmx_cluster.core.decision.model import Timing
from flask_hsmx_cluster.status import guarantees as words

from .markdown import generated, render_table
from .tables import ANY

#: A hotel has a shared database, and services that follow the role.
HOTEL = Site(Timing(), data=True, services=True)
OTHERS = {
    "without services and hooks": Site(Timing(), data=True),
    "1 s heartbeats, 4 s lease": Site(Timing(interval_s=1.0, lease_s=4.0), data=True, services=True),
}

HEAD = """\
# Guarantees

While one healthy gateway is left, guests reach the virtual IP again within these times. They are calculated for a hotel
with a shared database and services, at the default settings, under the assumptions below. They don't limit how long
[writes wait](../pitfalls.md#when-writes-wait), or how long a TCP stream needs to recover. They allow services and
hooks all their time, so the [measured times](measurements.md) are usually much shorter. In the last two columns, a dash
means "the same". The page **Guarantees** (`flask cluster promise`) gives the times for your pair.
"""

NOTES = """\
The time for a gateway that comes back is that of a failback. One that stays passive causes no outage. After a
split-brain, the role goes back if only the other gateway has accepted writes. That takes the time of a failback too.

A failover on request, maintenance and a failback wait up to 1 s for the last writes. If the passive gateway freezes
just then, writes, services and PPPoE pause for that second, and the failover is refused. A reboot and a forced failover
wait only 0.2 s, so their longest outage is 0.8 s shorter.
"""

TAIL = """\
See also the [known limits](../how-it-works.md#known-limits). The drawing shows a takeover without the database and the
services.

![Timeline of a takeover after a power failure, and after an agent dies](guarantees.svg)
"""


def describe_difference(usual: Bound, other: Bound) -> str:
    """Return a text on how another site's bounds differ."""
    none = words.format_worst_case_duration(other.none_s) if other.none_s != usual.none_s else ""
    two = f"split-brain {words.format_worst_case_duration(other.two_s)}" if other.two_s != usual.two_s else ""
    return ", ".join(filter(None, (none, two))) or ANY


def render_bounds() -> str:
    rows = [
        [
            f"**{promise.title}.** {promise.why}",
            promise.none,
            promise.two,
            *(describe_difference(promise.bound, bound(Fault(promise.fault), site)) for site in OTHERS.values()),
        ]
        for promise in words.list_guarantees(HOTEL)
    ]
    return render_table(["fault", "longest outage", "longest split-brain", *OTHERS], rows)


def render_page() -> str:
    conditions = "".join(f"- {each}\n" for each in words.list_guarantee_assumptions(HOTEL))
    return generated(HEAD, render_bounds(), NOTES, "The times assume:", conditions, TAIL)
