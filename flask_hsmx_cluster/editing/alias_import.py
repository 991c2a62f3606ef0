"""Add a list of IP aliases through the agent, or say what that would add: for command line and REST."""

from __future__ import annotations

from collections.abc import Callable

from ..errors import ChecksFailed, RequestRefused
from ..settings import model, rules
from ..translate import gettext as _
from . import alias_list, networks
from .networks import Json


def add(call: Callable[..., Json], lines: str = "", port: str = "", dry_run: bool = False) -> Json:
    """Return the preview of a list with its warnings and, unless it is a dry run, the agent's answer to saving it.

    :param call: asks the agent.
    :raises ClusterError: nothing was added.
    """
    held = call("settings")
    if not held["formed"]:
        raise RequestRefused(_("This gateway is not in a cluster."), _("Create one, or join one."))
    ports = call("ports")["ports"]
    found = alias_list.read(lines, port, {one["name"] for one in ports})
    wanted = networks.added(held["settings"], "aliases", found.rows)
    try:
        findings = rules.check(model.from_dict(wanted), {held["node_id"]: ports})
        if any(one.blocking for one in findings):
            raise ChecksFailed(findings)
        answer = {} if dry_run else call("propose", settings=wanted, base_revision=held["revision"])
    except ChecksFailed as error:
        raise ChecksFailed(found.by_line(error.findings, held["settings"])) from None
    warnings = found.by_line((one for one in findings if one.field.startswith("aliases")), held["settings"])
    return {**answer, **found.as_dict(), "findings": [one.as_dict() for one in warnings]}
