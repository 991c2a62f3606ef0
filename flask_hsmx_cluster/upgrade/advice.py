"""What ``hsmx-cluster upgrade`` tells the operator at its end. The last line says what to run next, and where."""

import shlex
import sysconfig
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from ..core.cli.waiting import Lasting
from ..replication.scope.rules import format_declaration
from ..sharing.api import ANSWER_COMMAND, Questions, SharingDifference, describe, name_data, shorten_name
from .api import LAST_TURN_FILE
from .options import Options
from .release import Release

#: The cases of the manual's section "If it fails".
NOT_COMMITTED = "Nothing was committed, or the second gateway failed"
STRANDED = "The passive gateway was migrated, but didn't take over"
FIRST_DIED = "The first gateway took over, and died"
CUT_OFF = "The installer was cut off"
AGENT_DOWN = "The agent doesn't start"
NEEDLESS_LEAD = "--lead had no effect, because the command has not asked whose data counts."
_WAY_BACK = 'the reference\'s steps "Going back to a former firmware"'
_USUAL_MIGRATION = ("flask", "db", "upgrade")


class Stop(Lasting):
    """The command cannot go on, and the remedy is the next step."""


class GatewayActive(Stop):
    """The command has not begun, because the passive gateway does."""

    code = "gateway_active"


class ServesFault(Stop):
    """This gateway has taken over, and the release's front page fails only now."""


@dataclass(frozen=True)
class Outcome:
    """The end of a gateway's turn, as ``--json`` prints it.

    :param next: the last line.
    :param changed: whether this gateway has another version or database revision than before.
    :param done: whether both gateways run the release, and nothing is left to do.
    :param next_gateway: the gateway on which to run the command next, if any.
    """

    next: str
    changed: bool
    done: bool = False
    next_gateway: str | None = None


def name_case(case: str) -> str:
    return f'In the manual\'s section "If it fails", this is the case "{case}".'


def describe_undecided(table: str) -> str:
    shared, local = (format_declaration(table, word) for word in ("shared", "local"))
    return f"The new table {table} is local only by its name. Declare it with {shared} or with {local}."


def describe_unchecked(cause: str) -> str:
    option = "--then 'curl -f --retry 5 --retry-all-errors http://localhost/login'"
    return f"The release was not checked: {cause}. This option checks a page of your choice: {option}"


def describe_outdated(unit: str, is_certain: bool) -> str:
    state = "still runs" if is_certain else "is older than this installation, and may run"
    return f"{unit} {state} the former code. This option restarts it: --then {shlex.quote(f'systemctl restart {unit}')}"


@dataclass(frozen=True)
class Advice:
    """The texts for one run.

    :param peer: the other gateway's name; empty without one.
    """

    options: Options
    peer: str

    # -- this gateway's part is done ----------------------------------------------------------------------------

    def list_left(self, outdated: Iterable[str], on_peer: Iterable[str], questions: Questions) -> list[str]:
        """Return what the operator has yet to do, although this gateway's turn is over."""
        units = [*(f"{name} here" for name in outdated), *(f"{name} on {self.peer}" for name in on_peer)]
        restart = f"Restart what still runs the former code: {', '.join(units)}."
        names = [name_data(each) for each in questions["kept_local"] if each["is_declared_by_both"]]
        choose = f"Run `{ANSWER_COMMAND}` on the gateway whose data counts, of {', '.join(names)}."
        tables = [shorten_name(each["name"]) for each in questions["undecided"]]
        decide = f"Declare these tables, or run `{ANSWER_COMMAND} --keep-local TABLE`: {', '.join(tables)}."
        return [text for text, subjects in ((restart, units), (choose, names), (decide, tables)) if subjects]

    def for_first(self, release: Release, changed: bool, left: Sequence[str], way_back: Release | None) -> Outcome:
        back = [f"The way back to {way_back} is `hsmx-cluster failover`."] * bool(way_back)
        line = " ".join([f"This gateway serves {release}.", *back, *left, self._on_peer()])
        return Outcome(line, changed, next_gateway=self.peer)

    def for_last(self, release: Release, changed: bool, left: Sequence[str], flaw: str = "") -> Outcome:
        """:param flaw: why the pair is not protected. The upgrade is done regardless."""
        if left:
            return Outcome(" ".join([f"{release} is installed, but the upgrade is not finished.", *left]), changed)
        if not self.peer:
            line = f"The upgrade is complete: this gateway runs {release}. It has no other gateway."
        elif changed:
            state = f"but the pair is not protected. {flaw}" if flaw else "and the pair is upgraded and protected."
            line = f"The upgrade is complete: both gateways run {release}, {state}"
        else:
            state = f"but the pair is not protected. {flaw}" if flaw else "and the pair is protected."
            line = (
                f"Both gateways run {release}, as before, {state} If you have given an upgrade up, "
                f"or {self.peer} has these files already, that is all. Otherwise run `hsmx-cluster failover`, and "
                f"then this on {self.peer}: {self.options.format()}"
            )
        return Outcome(line, changed, done=True)

    def for_mixed_pair(self, own: Release, served: Release, changed: bool, left: Sequence[str]) -> Outcome:
        choice = (
            f"If guests should get {own.firmware} from this gateway, run `hsmx-cluster failover`. Either way, install "
            "the release that you want on the gateway that is passive then."
        )
        state = f"The gateways differ: this one runs {own}, and {self.peer} serves {served}. No role was moved."
        return Outcome(" ".join([state, *left, choice]), changed)

    def for_other_code(self, release: Release, is_ahead: bool, changed: bool, left: Sequence[str]) -> Outcome:
        name, place = ("This gateway", "here") if is_ahead else (self.peer, f"on {self.peer}")
        state = (
            f"{name} has other code than before, under the same version {release}. Give each release its own "
            "firmware_version. No role was moved."
        )
        accept = f"If this was no release, delete {LAST_TURN_FILE} in the agent's state directory {place}."
        step = f"Otherwise run `hsmx-cluster failover`, and then this on {self.peer}: {self.options.format()}"
        behind = "Otherwise repeat the command with that release, because this gateway still has the former code."
        return Outcome(" ".join([state, *left, accept, step if is_ahead else behind]), changed)

    # -- the command does not begin -----------------------------------------------------------------------------

    def refuse_active(self, own: Release, may_be_second: bool, has_spare: bool) -> Stop:
        message = f"This gateway is active and serves {own}, so nothing was installed."
        if may_be_second:
            message += f" If {self.peer} has this release already, run `hsmx-cluster failover`, and repeat the command."
        if not has_spare:
            in_place = self.options.format("--in-place")
            message += f" {self.peer} cannot take over now. If the release cannot wait, run this here: {in_place}"
        return GatewayActive(message, self._on_peer())

    def refuse_without_agent(self, cause: str) -> Stop:
        return Stop(
            f"{cause} {name_case(AGENT_DOWN)}",
            "Install a release that works by hand, and run `systemctl restart hsmx-cluster-agent`. Then run this here: "
            + self.options.format(*self.options.flags),
        )

    # -- it stops -----------------------------------------------------------------------------------------------

    def ask_for_lead(self, data: list[SharingDifference]) -> Stop:
        """Only this text may advise ``--lead``."""
        early = " --lead counts here only after this question." * self.options.lead
        return Stop(
            f"The release shares what each gateway has kept for itself: {describe(data)}. A takeover would serve this "
            f"gateway's data in place of that on {self.peer}, so the release was not started.{early}",
            f"Look whether the hotel's data is here or on {self.peer}. The other gateway's will be archived. Run this "
            f"on the one that has it: {self.options.format('--lead')}",
        )

    def refuse_needless_lead(self) -> Stop:
        return Stop(
            "The release is not seen to share what was local, so --lead is no reason to start it on the active "
            "gateway. It is installed here, and the next restart would start it.",
            self._on_peer(),
        )

    def refuse_front_page(self, cause: str) -> Stop:
        return Stop(
            f"{cause} So this gateway has not taken over. To go on regardless, run `hsmx-cluster maintenance off` and "
            f"`hsmx-cluster failover` here, and then the command on {self.peer}.",
            f"Mend the release, and run this here: {self.options.format(*self.options.flags)}",
        )

    def for_served_fault(self, cause: str, way_back: Release | None) -> Stop:
        message = f"{cause} The page writes, so that showed only after the takeover. Guests get this release now."
        if way_back:
            return ServesFault(message, f"The way back to {way_back} is `hsmx-cluster failover`.")
        return ServesFault(
            f"{message} The way back is to run the command on {self.peer}, and then to follow {_WAY_BACK}.",
            f"Or mend the release, and run this here: {self.options.format('--in-place')}",
        )

    def ask_for_migration(self, cause: str) -> Stop:
        repeat = replace(self.options, migrate=_USUAL_MIGRATION).format(*self.options.flags)
        return Stop(f"{cause} The option --migrate is missing.", f"Run this here, with your app's command: {repeat}")

    def point_to_way_back(self, cause: str) -> Stop:
        return Stop(
            f"{cause} Nothing was paused or restarted.",
            "Only the newer release can undo its migrations. Install that one here again, by its installer alone. "
            f"Then follow {_WAY_BACK}.",
        )

    def for_stranded(self, cause: str, leads: bool) -> Stop:
        in_place = self.options.format("--in-place")
        finish = f"To finish regardless, run this on {self.peer}, and then without --in-place here: {in_place}"
        if leads:  # the peer would serve its own data
            finish = f"Do that, because the hotel's data is here. Then run this here: {self.options.format()}"
        return Stop(f"{cause} {name_case(STRANDED)} To give up, follow {_WAY_BACK}, on this gateway only.", finish)

    def for_silent_peer(self, cause: str) -> Stop:
        return Stop(
            f"{cause} If it has taken over with this release: {name_case(FIRST_DIED)}",
            f"Start {self.peer}, and repeat the command. If it is dead, run `hsmx-cluster take-over` here, and then: "
            + self.options.format("--in-place"),
        )

    def for_cut_off_installer(self, cause: str) -> Stop:
        return Stop(
            f"{cause} An earlier installer may have left broken files. {name_case(CUT_OFF)}",
            f"Copy the release here again. For pip, delete its .dist-info in {sysconfig.get_path('purelib')}. "
            f"Then run this here: {self.options.format(*self.options.flags)}",
        )

    def for_failure(self, cause: str, is_spare_unready: bool) -> Stop:
        message = f"{cause} {name_case(NOT_COMMITTED)}"
        if is_spare_unready:
            message += f" If the release cannot wait, run the command on {self.peer} with --in-place."
        return Stop(message, f"Mend the cause, and run this here: {self.options.format(*self.options.flags)}")

    def for_active_failure(self, cause: str) -> Stop:
        flags = self.options.flags or ["--in-place"] * bool(self.peer)
        return Stop(
            f"{cause} This gateway serves.", f"Mend the cause, and run this here: {self.options.format(*flags)}"
        )

    def describe_giving_up(self, former: Release, is_passive: bool, is_second: bool) -> str:
        if is_second:
            return f"{self.peer} has another release already. To give that up, follow {_WAY_BACK}."
        flag = " and --in-place" if self.peer and not is_passive else ""
        return f"To give up, run the command here with the former release{flag}. That was {former}."

    def _on_peer(self) -> str:
        return f"Run the command on {self.peer}: {self.options.format()}"
