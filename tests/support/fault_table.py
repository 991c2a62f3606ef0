"""The table of what the status page shows for each fault. The lab and the web tests check it."""

import re
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from flask_hsmx_cluster.core.health import alarms
from flask_hsmx_cluster.core.health.verdict import HEADLINES
from flask_hsmx_cluster.core.values import Json
from flask_hsmx_cluster.status import text as words

PAGE = Path(__file__).with_suffix(".md")
#: The parts of each row's status in the lab that the page depends on.
RECORDINGS = Path(__file__).parents[1] / "web" / "fault_statuses.jsonl"


@dataclass(frozen=True)
class Row:
    """What one gateway, ``a`` or ``b``, shows during a fault."""

    fault: str
    gateway: str
    verdict: str
    button: str
    alarms: tuple[str, ...]
    folded: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.fault}: page of {self.gateway}"

    def find_differences(self, status: Json) -> list[str]:
        """Return how a status differs from this row."""
        causes = {alarm["key"].removeprefix("peer_") for alarm in alarms.select_root_causes(status["alarms"])}
        folded = {alarm["key"].removeprefix("peer_") for alarm in status["alarms"] if alarm["cause"]}
        button = words.describe_next_step(status["next_step"], status).removesuffix(" …")
        find_differences = [f"shows {key}" for key in causes if not any(fnmatchcase(key, glob) for glob in self.alarms)]
        find_differences += [
            f"lacks {glob}" for glob in self.alarms if not any(fnmatchcase(key, glob) for key in causes)
        ]
        find_differences += [f"does not fold {key}" for key in self.folded if key not in folded]
        if words.describe_headline(status) != HEADLINES[self.verdict]:
            find_differences.append(f"says {words.describe_headline(status)}")
        if button != self.button:
            find_differences.append(f"advises {button}")
        return find_differences


def read_rows() -> list[Row]:
    table = PAGE.read_text().partition("| fault |")[2].partition("\n\n")[0]
    return [row for line in table.splitlines()[2:] for row in _read_line(line)]


def _read_line(line: str) -> list[Row]:
    fault, gateways, verdict, button, causes, folded = (cell.strip() for cell in line.split("|")[1:-1])
    return [
        Row(fault, gateway, verdict.strip("`"), button, _keys(causes), _keys(folded))
        for gateway in gateways.lower().split(", ")
    ]


def _keys(cell: str) -> tuple[str, ...]:
    return tuple(re.findall("`(.+?)`", cell))
