"""What the operator has typed."""

import shlex
from dataclasses import dataclass


@dataclass(frozen=True)
class Options:
    """The arguments of ``hsmx-cluster upgrade``. Each command is a list of words."""

    installer: tuple[str, ...]
    migrate: tuple[str, ...] = ()
    then: tuple[tuple[str, ...], ...] = ()
    lead: bool = False
    in_place: bool = False

    @property
    def flags(self) -> list[str]:
        """The options that hold for this gateway only."""
        return [flag for flag, is_given in (("--in-place", self.in_place), ("--lead", self.lead)) if is_given]

    def format(self, *flags: str) -> str:
        """Return the command to paste: the words that both gateways share, and some flags."""
        words = ["hsmx-cluster", "upgrade", *dict.fromkeys(flags)]
        for option, program in (("--migrate", self.migrate), *(("--then", each) for each in self.then)):
            words += [option, shlex.join(program)] if program else []
        return shlex.join([*words, "--", *self.installer])
