"""Saves settings from the command line."""

from __future__ import annotations

import sys
from typing import Any

from ..cli.base import call
from ..core.cli.base import echo, print_finding, print_json
from ..errors import ChecksFailed, Finding, RequestRefused
from ..text import status as words
from ..values import Json
from . import model as settings
from . import rules
from .warnings import virtual_mac_warnings

#: Read limit for a password, characters; longer than any valid one.
LONGEST_PASSWORD = 4096


def in_force() -> Json:
    """Return the agent's answer to ``settings``.

    :raises RequestRefused: this gateway is not in a cluster.
    """
    held = call("settings")
    if not held["formed"]:
        raise RequestRefused("This gateway is not in a cluster.", "Create a cluster, or join one.")
    return held


def read_password() -> str:
    """Return the first line of the input.

    :raises RequestRefused: it is not UTF-8.
    """
    try:
        return sys.stdin.readline(LONGEST_PASSWORD).rstrip("\r\n").removeprefix("\ufeff")
    except UnicodeDecodeError:
        raise RequestRefused("The password is not in UTF-8.", "Write it with another encoding.") from None


def save(held: Json, wanted: Json, as_json: bool, **how: Any) -> None:
    """Check settings in dict form, propose them to the agent, and print the result.

    :param held: the agent's answer to ``settings``, on which they are based.
    :param how: further arguments of the verb ``propose``.
    """
    print_saved(propose(held, wanted, **how), len(wanted["nodes"]) > 1, as_json)


def print_saved(answer: Json, paired: bool, as_json: bool) -> None:
    """Print the result of saving settings, or of a dry run."""
    if as_json:
        return print_json(answer)
    if answer.get("dry_run"):
        print_differences(answer)
        for old, new in answer["moves"].items():
            echo(f"{old} would stop answering. Use {new} instead.")
        return echo("Nothing was saved." if answer["differences"] else "Nothing would change.")
    echo(f"Saved as revision {answer['revision']}.")
    if not answer["delivered"] and paired:
        echo("The other gateway is not reachable. It gets the settings automatically when it is back.")
    print_unconfirmed(answer.get("unconfirmed"))
    if answer["unprobed"]:
        echo(words.unprobed(answer["unprobed"]))
    return None


def print_differences(found: Json) -> None:
    for line in found["differences"]:
        echo(f"  {line['label']}: {line['before']} -> {line['after']}")
    if found["more_differences"]:
        echo(f"  More changes: {found['more_differences']}")


def print_unconfirmed(waiting: Json | None) -> None:
    if waiting:
        echo(
            f"The former settings return in {waiting['left_s']:.0f} s unless you run, on either gateway: "
            "flask cluster settings confirm"
        )
        if not waiting["on_both"]:
            echo("Only this gateway can undo the change: the other gateway is unreachable or runs an older version.")


def propose(held: Json, wanted: Json, **how: Any) -> Json:
    """Check settings in dict form, propose them to the agent, and return its answer."""
    checked(wanted, held["node_id"])
    for warning in virtual_mac_warnings(held["settings"], wanted, call):
        print_finding(Finding(**warning), err=True)
    return call("propose", settings=wanted, base_revision=held["revision"], **how)


def checked(wanted: Json, node_id: str) -> None:
    """Raise if the settings are invalid; the agent checks them again."""
    findings = rules.check(settings.from_dict(wanted), {node_id: call("ports")["ports"]})
    if any(finding.blocking for finding in findings):
        raise ChecksFailed(findings)
