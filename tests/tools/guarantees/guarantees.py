"""``docs/guarantees.md``: the bounds from the decision code, and the limits around them."""

from __future__ import annotations

from flask_hsmx_cluster.core.decision.bounds import Bound, Fault, Site, bound
from flask_hsmx_cluster.core.decision.model import Timing
from flask_hsmx_cluster.status import guarantees as words

from .markdown import generated, render_table
from .tables import ANY

#: Slower heartbeats than the default, with the shortest lease that the settings allow for them.
SLOWER = {
    "250 ms heartbeats": Timing(interval_s=0.25),
    "1 s heartbeats, 4 s lease": Timing(interval_s=1.0, lease_s=4.0),
}

HEAD = """\
# Guarantees

While one healthy gateway is left, guests get an answer again within the times below. Most faults never put an address
on both gateways (split-brain).

## Outage for each fault

These are worst cases with the default heartbeat of 100 ms. The last two columns show what differs with slower
heartbeats. The page **Guarantees** and `flask cluster promise` give the times for your settings.
[Measured times](measurements.md) are usually shorter.
"""

ASSUMPTIONS = """\
- Messages take at most {message} ms in each direction, and timers fire at most {late} ms late.
- A shared database adds up to 100 ms. Services and hooks add up to 1 s on each gateway.

![Timeline of a takeover after a power failure, and after an agent dies](guarantees.svg)
"""

LIMITS = """\
## Split-brain

If nothing passes between the gateways, neither can know whether the other is dead. No two-node cluster can. If both
still reach guests, both serve. One working link prevents this, even the guest network.

When they reconnect, the gateway that served guests stays active. The other gateway's writes go to
[quarantine](operating.md#quarantine).

## Arbiter

An optional arbiter (witness) prevents split-brain. It is an [etcd](https://etcd.io) 3.4 or later that both gateways
reach. A gateway asks it for permission to serve only while it can't hear the other gateway. The active gateway asks
first, so it normally keeps its role.

| situation | optional arbiter (default) | required arbiter |
|---|---|---|
| The active gateway dies. | takeover after one more round trip | takeover after 4.25 s |
| All links are cut, and both reach the arbiter. | One gateway serves. | One gateway serves. |
| All links are cut, and only the passive gateway reaches it. | Both serve. | takeover after 4.25 s |
| All links are cut, and neither reaches it. | Both serve. | Neither serves. |
| All links are cut, and the serving gateway dies. | takeover within 9 s | takeover within 9 s |
| The arbiter is down. | alarm | alarm |
| The arbiter is down, and a gateway dies. | A takeover needs up to 1 s more. | Neither serves. |

With an optional arbiter, both gateways can serve until it answers, or for a lease plus 1.1 s if an agent dies then.
Require the arbiter if a split-brain is worse than an outage, and run three etcd members in that case.

### Set up an arbiter

1. Install Debian's `etcd-server` where no single cut separates it together with the gateways' links. Don't put it
   behind the LAN switch.
2. Run it with `--client-cert-auth`, `--trusted-ca-file`, `--auto-compaction-retention=1`, TLS 1.2 or later, and a
   certificate for its addresses. That certificate needs both key usages, `serverAuth` and `clientAuth`, because etcd's
   JSON interface connects to etcd as a client.
3. Use a dedicated certificate authority. Any of its client certificates can write the key, because etcd's JSON
   interface has no certificate roles.
4. Set the [`HSMX_CLUSTER_ARBITER` keys](configuration.md#keys) on both gateways. Their clocks must be within the
   certificates' validity.

Several clusters can share an arbiter. Each gateway reads from it every 5 s, or renews twice a second while the gateways
are disconnected.

### Why a required arbiter is safe

The active gateway renews its addresses only while the other gateway or the arbiter has confirmed a recent message.
Recent means sent within half a lease, or eight heartbeats if that is longer. Add one lease and 1.25 s for the kernel,
and the addresses are gone after 4.25 s, even if the agent is dead. The passive gateway waits at least that long.

The permission is the key `/hsmx-cluster/<cluster id>/active`, written in one transaction under an etcd lease of 7 s.
That leaves 2 s for a deposed etcd leader that still answers. Commits don't continue alone before the arbiter agrees.

Both gateways can still serve in these cases:

- You press **Take over anyway** while the other gateway is alive (up to 4.25 s).
- A hypervisor suspends a gateway together with its clock (usually 0.5 s, at most 4.25 s). Don't suspend gateways.
- Both agents restart while the links are cut (until the restart's lease ends). Restart one agent at a time.
- An old etcd cluster, such as Debian 12's 3.4.23, [ends a lease early](https://github.com/etcd-io/etcd/pull/16822) when
  its leader's disk stalls (0.5 s).

## Known limits

### A failover is late, missing or unnecessary

- After a failover for health, failing back for an equally serious fault waits a minute. Repeats double that, up to an
  hour.
- If the active gateway's interface lands in another VLAN, it may keep its role, even against a failover on request.
  That happens if it hears a known MAC there, such as the switch's. It also happens if it hadn't heard the other gateway
  there in the last 10 s, or for a minute since its agent started. With a [reference address](how-it-works.md#health),
  the fault is found in about 16 s.
- The active gateway also keeps its role if its interface hears guests but can't send, and the switch blocks the other
  gateway's frames.
- On a quiet network, a dead switch port of the passive gateway can be blamed on the active gateway. The cluster fails
  over, and back after a minute without answers.
- A fault that no [self-test](services.md#guest-checks) detects raises an alarm, but by default causes no failover.
- ARP spoofing can delay a start. If one gateway is dead and a guest forges its replies, the starting gateway waits
  until you press **Take over anyway**.
- If an agent restarts while the other gateway isn't heard, its addresses last one lease. A slower start is an outage.
- A dead agent's addresses [expire at different times](how-it-works.md#leases), and the takeover waits for the last
  virtual IP. An earlier virtual IP is unanswered for up to 1.1 s more, and an alias for 1.6 s.
- If an agent dies in the 1 ms between renewing and announcing its lease, the takeover can be 0.5 s later.
- A message in flight when a direct cable fails makes the takeover as slow as through a switch.

### Both gateways have an address

- If all traffic from the active to the passive gateway is lost, the passive gateway takes over. The former active
  gateway yields once its successor has heard a guest.
- If both gateways' health changes in the heartbeat in which they elect a gateway, both serve until the next message.
- An agent that freezes within 0.1 ms of a renewal can restore an expired address. It deletes the address when it
  resumes.
- If an agent dies or restarts while all heartbeats are lost, or all probes are lost by chance, both can have the
  address for a lease plus 1.1 s. So can an agent that dies just as a virtual IP changes.
- After an agent dies, an address of an IP version that no virtual IP uses can be on both gateways for 1.1 s.
- A [replaced gateway](operating.md#replace-a-dead-gateway) that is switched on serves until either gateway hears its
  heartbeats. It keeps serving if you pressed **Replace** on it too.

### Data

- If the active database is restored from a snapshot and is back within a second, the gateway continues with it. Later
  writes are in the other gateway's quarantine.
- If the passive database is restored to a state less than a second old, that may go unnoticed. The writes of that
  second are then missing after a failover.
- A [new or recreated table](shared-data.md#migrations) is unreplicated for up to two minutes.
- On PostgreSQL 16 and later, setting the clock back can stop replication for as long as the step. Restart PostgreSQL
  when the alarm appears. On 15, the agent repairs this.
- Large objects and second databases aren't replicated.
"""


def describe_slow_heartbeats(usual: Bound, slower: Bound) -> str:
    """Return a text on how slower heartbeats change the bounds."""
    none = words.format_worst_case_duration(slower.none_s) if slower.none_s != usual.none_s else ""
    two = f"split-brain {words.format_worst_case_duration(slower.two_s)}" if slower.two_s != usual.two_s else ""
    return ", ".join(filter(None, (none, two))) or ANY


def render_bounds() -> str:
    rows = [
        [
            f"**{promise.title}.** {promise.why}",
            promise.none,
            promise.two,
            *(
                describe_slow_heartbeats(promise.bound, bound(Fault(promise.fault), Site(timing)))
                for timing in SLOWER.values()
            ),
        ]
        for promise in words.list_guarantees(Site(Timing()))
    ]
    return render_table(["fault", "longest outage", "longest split-brain", *SLOWER], rows)


def render_page() -> str:
    site = Site(Timing())
    assumptions = ASSUMPTIONS.format(message=f"{site.message_s * 1000:.0f}", late=f"{site.late_s * 1000:.0f}")
    conditions = "".join(f"- {each}\n" for each in words.list_guarantee_assumptions(site))
    return generated(HEAD, render_bounds(), "The times assume:", conditions + assumptions, LIMITS)
