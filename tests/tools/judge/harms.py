"""What a fault does to its gateway, and how long guests may suffer from it. These limits are the requirement."""

from dataclasses import dataclass, replace
from enum import Flag, auto
from typing import Literal, NamedTuple

Service = Literal["browse", "buy"]
SERVICES: tuple[Service, ...] = ("browse", "buy")

FACT_S = 2.0
DEATH_S = 5.0
SILENT_S = 30.0
#: A gateway in maintenance waits three leases before it takes over from a dead one.
DEATH_IN_MAINTENANCE_S = 7.0
#: A database may be away this long, for an upgrade, before its absence is a fact.
DATABASE_GRACE_S = 10.0
#: A web app may refuse for 30 s, for a restart. The first and the last refusal are each seen up to 5 s late.
APP_GRACE_S = 40.0
#: A gateway whose programs have started or resumed counts as able to serve this much later.
BOOT_S = 10.0
#: Writes wait this long for an absent gateway that may know more, and ten times as long after its clean stop.
STALE_WAIT_S = 60.0
CLEAN_STOP_WAIT_S = 10 * STALE_WAIT_S


class Trait(Flag):
    """What a kind of fault means beyond its harm."""

    NONE = 0
    HOLDS_COPY = auto()  #: the standby may fall behind
    NO_COPY = auto()  #: the gateway has never had a complete copy
    BREAKS_DATABASE = auto()
    CLEAN_STOP = auto()
    CUTS_LINKS = auto()  #: the gateways hear each other only on the guests' network
    CUTS_LAN = auto()  #: they hear each other only on their own links
    CUTS_OFF = auto()  #: the gateway has no carrier at all, and knows that it may miss writes
    SPLITS = auto()  #: they hear each other nowhere, and guests reach both
    MAINTENANCE = auto()
    ONE_NETWORK = auto()  #: the guests of the other networks are still served
    SILENCES = auto()  #: the guests' attempts do not reach the gateway
    UPSTREAM = auto()  #: the provider fails both gateways alike


class Sign(NamedTuple):
    """One thing that a fault breaks. It may have one line in the history.

    :param keys: patterns for the keys of the alarms and events that name it truly. The first is its own name.
    :param watched: it stops something that a gateway uses all the time, so its line and its length are due.
    :param shared: it is between the gateways or beyond them, so either of them may be named.
    :param hidden_by: the own names of other signs, on either gateway, beside which it can't be seen.
    """

    keys: tuple[str, ...]
    watched: bool = False
    shared: bool = False
    hidden_by: tuple[str, ...] = ()


@dataclass(frozen=True)
class Harm:
    """A class of faults.

    :param browse_s: how long guests may be offline while one gateway could serve.
    :param buy_s: the same for logins and sales.
    :param stops: what the gateway cannot do while the fault lasts, and for ``recovery_s`` after it.
    :param moves: whether the role may leave the gateway: not at all, as a trial, or at once.
    :param visible: some rule of the product can see it.
    """

    name: str
    browse_s: float
    buy_s: float
    stops: tuple[Service, ...] = ()
    moves: Literal["never", "trial", "at once"] = "never"
    recovery_s: float = 0.0
    visible: bool = True

    def limit_s(self, service: Service) -> float:
        return self.browse_s if service == "browse" else self.buy_s


#: The site stays healthy.
HARMLESS = Harm("harmless", 1.0, 1.0)
#: The site stays healthy, but a test packet fails.
MISLEADING = replace(HARMLESS, name="misleading")
#: It may raise an alarm, and is no reason to move the role.
NUISANCE = Harm("nuisance", FACT_S, SILENT_S)
#: The gateway still serves, and the other one may be the better choice.
IMPAIRMENT = Harm("impairment", FACT_S, SILENT_S, moves="trial")
REQUEST = Harm("request", FACT_S, FACT_S, moves="at once")
#: The gateway knows of it in either role.
FACT = Harm("fact", FACT_S, FACT_S, SERVICES, "at once")
DEAD_DATABASE = Harm("dead database", FACT_S, DATABASE_GRACE_S + FACT_S, ("buy",), "at once")
DEAD_APP = Harm("dead web app", FACT_S, APP_GRACE_S + FACT_S, ("buy",), "at once")
DEATH = Harm("death", DEATH_S, DEATH_S, SERVICES, "at once", BOOT_S)
#: Only the guests' traffic or the other gateway shows it.
SILENT = Harm("silent", SILENT_S, SILENT_S, SERVICES, "trial")
INVISIBLE = replace(SILENT, name="invisible", visible=False)
#: The database answers, and takes no writes.
INVISIBLE_TO_BUYERS = replace(INVISIBLE, name="invisible, sales only", browse_s=FACT_S, stops=("buy",))

HEALTHY = (HARMLESS, MISLEADING)
