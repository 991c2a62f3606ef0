"""What ``hsmx-cluster upgrade`` tells the operator at its end. The last line says what to run next, and where."""

from __future__ import annotations

import shlex
import sysconfig
from dataclasses import dataclass, replace

from ..errors import RequestRefused
from ..replication.scope.scope import quote_identifier
from .options import Options
from .plan import Plan
from .release import NewlyShared, Release

#: The cases of the manual's section "If it fails".
NOT_COMMITTED = "Nothing was committed, or the second gateway failed"
STRANDED = "The passive gateway was migrated, but didn't take over"
FIRST_DIED = "The first gateway took over, and died"
CUT_OFF = "The installer was cut off"
AGENT_DOWN = "The agent doesn't start"
_WAY_BACK = 'the manual\'s steps "Going back to a former firmware"'
_USUAL_MIGRATION = ("flask", "db", "upgrade")


class Stop(RequestRefused):
    """The command cannot go on, and the remedy is the next step."""


def name_case(case: str) -> str:
    return f'In the manual\'s section "If it fails", this is the case "{case}".'


def describe(data: NewlyShared) -> str:
    return {
        "table": f"the table {data.place}",
        "column": f"the column {data.part} of {data.place}",
        "rows": f"the rows of {data.place} outside the filter {data.part}",
        "directory": f"the directory {data.place}",
        "files": f"the files named {data.part} in {data.place}",
    }[data.kind]


def build_look_command(data: NewlyShared, database: str) -> str:
    """Return a command with which root sees what a gateway has of some data. It works in any directory."""
    if data.kind == "directory":
        return shlex.join(["ls", "-lA", data.place])
    if data.kind == "files":
        return shlex.join(["find", data.place, "-iname", data.part, "-ls"])
    schema, _, name = data.place.partition(".")
    table = ".".join(map(quote_identifier, (name,) if schema == "public" else (schema, name)))
    query = f"TABLE {table}"
    if data.kind == "column":
        query = f"SELECT {quote_identifier(data.part)}, count(*) FROM {table} GROUP BY 1"
    if data.kind == "rows":
        query = f"SELECT * FROM {table} WHERE ({data.part}) IS NOT TRUE"
    if "*" in data.place:
        query = f"\\dt+ {data.place}"
    return shlex.join(["runuser", "-u", "postgres", "--", "psql", database, "-c", query])


@dataclass(frozen=True)
class Advice:
    """The texts for one run.

    :param peer: the other gateway's name; empty without one.
    """

    options: Options
    peer: str

    # -- this gateway's part is done ----------------------------------------------------------------------------

    def for_active(self, release: Release) -> str:
        if not self.peer:
            return f"The upgrade is complete: this gateway runs {release}. It has no other gateway."
        return f"This gateway serves {release}. {self._on_peer()}"

    def for_passive(self, release: Release, plan: Plan) -> str:
        if plan.is_second and plan.changes:
            return f"The upgrade is complete: both gateways run {release}, and the pair is upgraded and protected."
        second_turn = f"run `hsmx-cluster failover`, and then this on {self.peer}: {self.options.format()}"
        if plan.is_second:
            return (
                f"Both gateways run {release}, as before, and the pair is protected. If you have given an upgrade up, "
                f"or {self.peer} has these files already, that is all. Otherwise {second_turn}"
            )
        return f"This gateway runs {release}, and {self.peer} does not. To install it there, {second_turn}"

    # -- the command does not begin -----------------------------------------------------------------------------

    def refuse_active(self, own: Release, may_be_second: bool, has_spare: bool) -> Stop:
        message = f"This gateway is active and serves {own}, so nothing was installed."
        if may_be_second:
            message += f" If {self.peer} has this release already, run `hsmx-cluster failover`, and repeat the command."
        if not has_spare:
            in_place = self.options.format("--in-place")
            message += f" {self.peer} cannot take over now. If the release cannot wait, run this here: {in_place}"
        return Stop(message, self._on_peer())

    def refuse_without_agent(self, cause: str) -> Stop:
        return Stop(
            f"{cause} {name_case(AGENT_DOWN)}",
            "Install a release that works by hand, and run `systemctl restart hsmx-cluster-agent`. Then run this here: "
            + self.options.format(*self.options.flags),
        )

    # -- it stops -----------------------------------------------------------------------------------------------

    def ask_for_lead(self, data: list[NewlyShared]) -> Stop:
        """Only this text may advise ``--lead``."""
        flags = [*self.options.flags, "--lead"]
        return Stop(
            f"The release shares what each gateway has kept for itself: {', '.join(map(describe, data))}. One "
            "gateway's data will replace the other's, so the release was not started.",
            f"Look whether the hotel's data is here or on {self.peer}. Run this on that gateway, or here if neither "
            f"has any: {self.options.format(*flags)}",
        )

    def refuse_needless_lead(self) -> Stop:
        return Stop(
            "The release is not seen to share what was local, so --lead is no reason to start it on the active "
            "gateway. It is installed here, and the next restart would start it.",
            self._on_peer(),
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

    def for_stranded(self, cause: str) -> Stop:
        in_place = self.options.format("--in-place")
        finish = f"To finish, run this on {self.peer}, and then without --in-place here: {in_place}"
        if self.options.lead:  # the peer's data would replace this gateway's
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
