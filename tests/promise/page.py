"""``docs/promise.md``, from the decision code, the bounds, and the list of hard cases."""

from __future__ import annotations

import re

from flask_hsmx_cluster.decision.bounds import Bound, Fault, Site, Step, bound
from flask_hsmx_cluster.decision.model import NEVER, Timing
from flask_hsmx_cluster.text import promise as words
from tests.simulation.hard_cases import HARD_CASES

from .questions import SECTIONS, TABLES
from .tables import ANY

#: Slower heartbeats than the usual ones, with the shortest lease that the settings allow for them.
SLOWER = {
    "every 250 ms": Timing(interval_s=0.25),
    "every 1 s (lease of 4 s)": Timing(interval_s=1.0, lease_s=4.0),
}

SHARED = Site(Timing(), data=True, services=True)

HEAD = """\
<!-- Made by `python -m tests.promise` from the decision code; a test compares it. Do not edit. -->
# What a pair promises

**Never two**: no address is served by two gateways for longer than stated here, and for most faults that is not at all.
**Never none**: while one healthy gateway is left, guests get an answer again within the stated time.

The first table says what happens. All the rest is for looking up: [what no pair can
promise](#what-no-pair-can-promise); [what each gateway does](#what-each-gateway-does), for every combination of
evidence; the [hard cases](#hard-cases) and their tests; [what the times consist of](#what-the-times-consist-of). What
the words mean: [how it decides](deciding.md).
"""

BOUNDS_TEXT = """\
## What happens if

How long guests get no answer at the worst, and how long two gateways have one address: with heartbeats of 100 ms, as
usual. The last two columns have what differs with slower ones. The times for a cluster's own settings are on its page
*What this pair promises*, which *Network / Cluster settings* links to, and in `flask cluster promise`.
"""

COUNTS_TEXT = """\
The times count on this:
"""

NETWORK_TEXT = """\
- Messages take at most {message} ms in each direction, and machines do what is due at most {late} ms late.
- Where the database is shared, an address waits for it for at most 100 ms more; where services follow the role, at most
  1 s for these.

What was measured: [measurements](measurements.md).

![Timeline of a take-over after a power failure, and after the death of an agent](promise.svg)
"""

STEPS_TEXT = """\
## What the times consist of

In ms, with heartbeats of 100 ms, a lease of 2 s, five ping pongs, and with a shared database and services that follow
the role, both of them as slow as is waited for. The formulas stand in `flask_hsmx_cluster/decision/bounds.py`;
`tests/simulation/test_bounds.py` holds the sums against what the decision code does.
"""

LIMITS_TEXT = """\
## What no pair can promise
"""

FURTHER = """\
A site that must not have that names an [arbiter](arbiter.md). The page of its cluster has the times with one.

Eleven more limits:

- **One direction alone.** If nothing passes from the active gateway to the passive one, over no wire, the passive one
  cannot tell, and claims. The other way still works: the former active one hears that, and releases as soon as the new
  one has heard a guest, after 0.5 s in the simulation. While there is no guest, both keep the address. The other way
  round nothing moves.
- **Two passives whose health changes within the same heartbeat** just when they decide may each take themselves for
  the healthier one. Both have the address until the other one's next message: the bound of *both gateways start*.
- **A renewal in the wrong moment.** An agent that the kernel stops between its look at the clock and the execution of
  the renewal (about 0.1 ms) can bring back an address that had lapsed. It reads the clock after the acknowledgement,
  and if more than a lease has passed it deletes the address at once.
- **A death in the wrong moment.** An agent that dies between a renewal and the heartbeat that tells of it (about 1 ms)
  has a lease that the other gateway does not know of. By its end the other one asks only every 0.5 s, and takes the
  address so much later.
- **A dead agent's addresses do not end together.** Its kernel [removes them late](deciding.md#the-end-of-a-lease),
  IPv4 and IPv6 apart, and half of the IP aliases earlier. The other gateway waits for the last virtual IP. An address
  that went before is unanswered until then: with a lease of 2 s for up to 1.1 s more, an alias for up to 1.6 s. Where
  no virtual IP is of an address's family, two gateways may have that address for up to 1.1 s.
- **A death that nobody hears.** An agent dies, or is restarted, while all heartbeats are lost, and its address alone
  answers still: that can be forged, and counts for two leases. Then both have the address until the dead agent's kernel
  ends its lease: at most a lease and 1.1 s, also if heartbeats would pass again by then.
- **Frames that are lost by chance.** Five questions in a row must be lost, and all heartbeats, to look like silence;
  up to ten where heartbeats are being lost. No role has moved for that: not in 24 simulated hours in which every
  fifth frame was lost and the others came up to 50 ms late, and not in the lab, where every fifth frame was lost for
  60 s, 15 times. With a dead agent nothing but the questions is left: two gateways had its address once in 300
  simulated tries, for 0.09 s. Its kernel ends that after a lease and 1.1 s at most.
- **A death as another virtual IP comes into force.** An agent that is killed, or stands still, in that very moment
  leaves the former address or the new one to its kernel: two may have that until the lease ends, after 3.1 s at most.
- **A forged answer.** A gateway that starts while the other one is dead waits as long as a guest answers for the
  virtual IP with the dead one's MAC. Your *take over* ends that.
- **The active gateway's port in another VLAN in which it hears an acquaintance**: a switch with the same MAC in both,
  or anybody, if it had not heard the other gateway on that port within the last 10 s, nor for a minute since its agent
  started. It takes the other one's port for the broken one, and keeps the role. With a reference address in the
  advanced settings it is found after some 16 s. It keeps the role, too, where its port hears guests and sends nothing,
  and the switch lets no message of the other one through.
- **A gateway that was replaced** and is switched on again serves beside the new one if neither hears the other one's
  heartbeats ([operator's guide](operators-guide.md#replacing-a-dead-gateway)).

A message that was under way when a direct cable went dead ends the burst; then the bound is that of a power failure
through a switch.
"""

TABLES_TEXT = """\
## What each gateway does

Made by asking the decision code itself (`flask_hsmx_cluster/decision/`) for every combination of evidence. Each is in
one row of a table, once. A dash: it does not matter. *Claims* means: makes the database writable, starts what comes
first, takes the addresses on a lease, announces them. Each place where the code takes or gives up the role is in a
table.
"""

HARD_CASES_TEXT = """\
## Hard cases

What breaks clusters of two, the rule that closes it, and the scenarios that prove it: in the simulation, in the lab
with a real kernel, or with a real PostgreSQL. *Chaos*: the kinds of [random faults](chaos.md) that bring it about.
Where the [simulator](simulation.md) or chaos cannot show it, the reason stands there instead.
Comments in the source cite a hard case by its key.
"""


def table(head: list[str], rows: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [head, ["---"] * len(head), *rows])


def difference(usual: Bound, slower: Bound) -> str:
    """Return what other heartbeats change."""
    none = words.at_most(slower.none_s) if slower.none_s != usual.none_s else ""
    two = f"two for {words.at_most(slower.two_s)}" if slower.two_s != usual.two_s else ""
    return ", ".join(filter(None, (none, two))) or ANY


def bounds() -> str:
    rows = [
        [
            f"**{promise.title}.** {promise.why}",
            promise.none,
            promise.two,
            *(difference(promise.bound, bound(Fault(promise.fault), Site(timing))) for timing in SLOWER.values()),
        ]
        for promise in words.promises(Site(Timing()))
    ]
    return table(["what happens", "no gateway answers", "two have the address", *SLOWER], rows)


def sums() -> str:
    rows = []
    for promise in words.promises(SHARED):
        for what, parts, total in (
            ("none", promise.bound.none, promise.bound.none_s),
            ("two", promise.bound.two, promise.bound.two_s),
        ):
            if parts and total != NEVER:
                steps = " + ".join(f"{step.name} {in_ms(step)}" for step in parts)
                rows.append([promise.title, what, steps, words.at_most(total)])
    return table(["what happens", "", "steps", "sum"], rows)


def steps() -> str:
    formulas: dict[str, str] = {}
    for fault in Fault:
        for step in (*bound(fault, SHARED).none, *bound(fault, SHARED).two):
            if step.seconds != NEVER:
                formulas.setdefault(re.sub(r"^\d+ (\w+)s$", r"\1", step.name), step.formula)
    return table(["step", "at most"], [[name, formula] for name, formula in formulas.items()])


def in_ms(step: Step) -> str:
    return f"{step.seconds * 1000:.0f}"


def hard_cases() -> str:
    rows = []
    for case in HARD_CASES:
        proofs = [f"`{scenario}`" for scenario in case.scenarios]
        if case.chaos:
            proofs.append(f"chaos: {', '.join(f'`{kind}`' for kind in case.chaos)}")
        reasons = (("simulated", case.not_simulated), ("in chaos", case.not_in_chaos))
        proofs += [f"*not {where}: {why}*" for where, why in reasons if why]
        rows.append([f"`{case.key}`", case.title, case.rule, "<br>".join(proofs)])
    return table(["key", "what happens", "rule", "proved by (below `tests/`)"], rows)


def anchor(title: str) -> str:
    """Return how a heading is linked to."""
    return re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")


def contents() -> str:
    """Return where to look, by what happens."""
    return "\n".join(
        f"- **{section}**: {' · '.join(f'[{one.title}](#{anchor(one.title)})' for one in tables)}"
        for section, tables in SECTIONS.items()
    )


def page() -> str:
    """Return the whole page."""
    site = Site(Timing())
    network = NETWORK_TEXT.format(message=f"{site.message_s * 1000:.0f}", late=f"{site.late_s * 1000:.0f}")
    parts = [
        HEAD,
        BOUNDS_TEXT,
        bounds(),
        COUNTS_TEXT,
        "\n".join(f"- {each}" for each in words.conditions(site)) + "\n" + network,
        LIMITS_TEXT,
        "\n\n".join(words.limits(site)),
        FURTHER,
        TABLES_TEXT,
        contents(),
    ]
    for one in TABLES:
        parts += [f"### {one.title}", f"{one.text} ({one.states} combinations.)", one.markdown()]
    parts += [HARD_CASES_TEXT, hard_cases(), STEPS_TEXT, sums(), steps()]
    return "\n\n".join(part.strip() for part in parts) + "\n"
