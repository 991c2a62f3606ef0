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

These are worst cases with the default heartbeat of 100 ms. The last two columns show the times with slower heartbeats.
A dash means that they stay the same.

The table is for a pair without a shared database, services or hooks. A shared database adds up to 0.1 s to a failover,
or 0.3 s after a fault of the cable to the guests. Services and hooks add up to 1 s on each gateway.
[Measured times](measurements.md) that include them can therefore exceed the table's. The page **Guarantees** and
`flask cluster promise` give the times for your pair.
"""

NOTES = """\
After an agent crashes or hangs, only its addresses keep working. The [services](services.md#order-at-a-failover) that
it manages stop earlier, so they are down for longer than the table says.

A gateway that comes back and stays passive causes no outage. The time in that row is for the failback to a preferred
gateway.
"""

ASSUMPTIONS = """\
- Messages take at most {message} ms in each direction, and timers fire at most {late} ms late.

![Timeline of a takeover after a power failure, and after an agent dies](guarantees.svg)
"""

LIMITS = """\
## Split-brain

If nothing passes between the gateways, neither can know whether the other is dead. That is true of any two-node
cluster. If both still reach guests, both serve. One working link prevents this, and the guest network counts as a link.

When they reconnect, the gateway that served guests stays active. If both did,
[the one that took over](how-it-works.md#start-up-and-split-brain-recovery) normally stays. The other gateway's writes
go to [quarantine](operating.md#quarantine).

## Arbiter

An arbiter (witness) prevents split-brain while both gateways reach it. It is an [etcd](https://etcd.io) 3.4 or later. A
gateway asks the arbiter for permission to serve only while it can't hear the other gateway. The arbiter permits one
gateway at a time. The active gateway asks first, so it normally keeps its role.

By default, a gateway serves anyway if the arbiter doesn't answer. With a *required* arbiter, it doesn't.

| situation | by default | required arbiter |
|---|---|---|
| The active gateway dies. | takeover after one more round trip | takeover after 4.25 s |
| All links are cut, and both reach the arbiter. | One gateway serves. | One gateway serves. |
| All links are cut, and only the passive gateway reaches it. | Both serve. | takeover after 4.25 s |
| All links are cut, and neither reaches it. | Both serve. | Neither serves. |
| All links are cut, and the serving gateway dies. | takeover within 9 s | takeover within 9 s |
| The arbiter is down. | alarm | alarm |
| The arbiter is down, and a gateway dies. | A takeover needs up to 1 s more. | Neither serves. |

By default, both gateways serve if all links are cut and the arbiter doesn't answer. When the arbiter answers again, one
gateway steps down at once. If that gateway's agent dies just then, the kernel keeps the addresses for a lease plus
1.1 s. If a split-brain is worse for you than an outage, set `HSMX_CLUSTER_ARBITER_REQUIRED = True`, and run three etcd
members.

### Set up an arbiter

1. Install Debian's `etcd-server` on a third machine. A fault that cuts the links between the gateways must not cut the
   way to that machine too. So don't put it behind the guest network's switch.
2. Run it with `--client-cert-auth`, `--trusted-ca-file`, `--auto-compaction-retention=1`, TLS 1.2 or later, and a
   certificate for its addresses. That certificate needs both key usages, `serverAuth` and `clientAuth`, because etcd's
   JSON interface connects to etcd as a client.
3. Use a certificate authority that signs nothing else. etcd's JSON interface can't restrict a client by its
   certificate, so every client of that authority could change the arbiter's decision.
4. Set the [`HSMX_CLUSTER_ARBITER` keys](configuration.md#keys) on both gateways. Their clocks must be within the
   certificates' validity.

Several clusters can share an arbiter. Each gateway sends it a request every 5 s, or two a second while the gateways are
disconnected.

### Why a required arbiter is safe

An active gateway that is cut off loses its addresses before the other gateway takes over. It renews them only while the
other gateway or the arbiter confirms its messages. With the default settings, the addresses are gone 4.25 s after the
last confirmed message, even if the agent is dead. The passive gateway waits at least that long. The time has three
parts:

- 1 s in which the gateway still renews them. That is half a lease, or eight heartbeats if those take longer.
- 2 s for the last lease.
- 1.25 s of margin: a renewal can be 0.15 s late, and the kernel can need 1.1 s to remove an expired address.

The permission is the key `/hsmx-cluster/<cluster id>/active`, written in one transaction under an etcd lease of 7 s.
That is the 4.25 s rounded up, plus a margin of 2 s. The margin is for an etcd member that has stopped being the leader,
but still answers. On a gateway that is cut off, commits keep waiting until the arbiter has given it the permission.

Both gateways can still serve in these cases:

- You press **Take over anyway** while the other gateway is alive (up to 4.25 s).
- A hypervisor suspends a gateway together with its clock (usually 0.5 s, at most 4.25 s). Don't suspend gateways.
- Both agents restart while the links are cut (until the restart's lease ends). Restart one agent at a time.
- An old etcd cluster, such as Debian 12's 3.4.23, [ends a lease early](https://github.com/etcd-io/etcd/pull/16822) when
  its leader's disk stalls (0.5 s).

## Known limits

### A failover is late, missing or unnecessary

- Traffic shows whether a network is served, not whether each service works. If only HTTPS or DNS is broken, it takes a
  [guest check](services.md#guest-checks) to see that.
- If a guest port dies while no guest is heard, the gateways can't tell whose it is. A
  [trial](timing.md#failover-for-health) of the dead port ends after 10 s.
- ARP spoofing can delay a start. Suppose one gateway is dead, and a guest answers for the virtual IP with that
  gateway's MAC. If the other gateway starts now, it waits until you press **Take over anyway**.
- If you restart the active agent while it can't hear the other gateway, its addresses last only one lease. If the new
  agent takes longer to start, guests are offline until it has.
- A dead agent's addresses [expire at different times](how-it-works.md#leases), and the takeover waits for the last
  virtual IP. So another virtual IP can be down for up to 1.1 s longer than the table says, and an alias for 1.6 s.
- An agent renews its addresses, and tells the other gateway 1 ms later. If it dies in between, the takeover can be
  0.5 s later.
- A direct cable loses its carrier when the active gateway loses power, which speeds up the takeover. The passive
  gateway may read a last, queued heartbeat after the carrier is gone. The dead gateway then seems alive, and the
  takeover takes as long as without the cable.
- A busy gateway answers late. A takeover then waits up to 0.1 s longer for its last answer.
- A gateway may be too busy to send heartbeats, and then lose power. Without a direct cable, the takeover can then take
  a whole lease.

### Both gateways have an address

- Suppose traffic from gateway A (active) to gateway B is lost, but A still hears B. Then B takes over, and both serve.
  Gateway A steps down once B's heartbeats report another host in the guest network. That report shows that guests reach
  B.
- Two passive gateways choose the active one by their health. If the health of both changes at that very moment, each
  may choose itself. Both then serve until the next heartbeat.
- If an agent freezes in the 0.1 ms before it renews an address, it completes the renewal when it resumes. The other
  gateway may have the address by then. The agent notices that it is late, and deletes the address at once.
- The kernel keeps an address for up to a lease plus 1.1 s after its agent has gone. The passive gateway normally waits
  for that, but takes over too early in these cases:
  - The agent dies or restarts while all heartbeats are lost.
  - The passive gateway's probes are all lost by chance.
  - The agent dies just as you change a virtual IP.
- IPv4 and IPv6 addresses expire separately, and the passive gateway watches only the virtual IPs. If those are all
  IPv4, a dead agent's IPv6 addresses can be on both gateways for 1.1 s, and vice versa.
- A [replaced gateway](operating.md#replace-a-dead-gateway) that is switched on serves until the cluster hears its
  heartbeats. If you pressed **Replace** on that gateway too, it keeps serving.

### Data

- If the whole active machine goes back to a snapshot and runs again within a second, there is no failover. The
  cluster continues with the older data. The writes made after the snapshot go to the other gateway's quarantine.
- If you restore the passive gateway's database from a snapshot that is less than a second old, the cluster may not
  notice. The writes of that second are then missing after a failover.
- A [new or recreated table](migrations.md#by-hand) is unreplicated for some seconds. The pair isn't ready meanwhile.
- On PostgreSQL 16 and later, setting the clock back by an hour can stop replication for up to an hour. Restart
  PostgreSQL when the alarm appears. On 15, the agent repairs this.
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
    return generated(HEAD, render_bounds(), NOTES, "The times assume:", conditions + assumptions, LIMITS)
