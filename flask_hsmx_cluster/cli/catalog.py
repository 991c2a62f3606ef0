"""The list of commands. A run imports only the module of its own command, and ``--help`` imports none."""

import os
from typing import NamedTuple

from ..core.cli.lazy_group import MODULES


class Entry(NamedTuple):
    """A command of ``flask cluster``, the module that declares it, and its short help."""

    name: str
    module: str
    summary: str


#: The sections of ``--help`` with their commands, both in order.
SECTIONS = {
    "Show the state": (
        Entry("status", "status.cli_status", "Show which gateway is active, and any alarms."),
        Entry("events", "history.cli", "List events, newest first."),
        Entry("watch", "history.cli_watch", "Print events as they happen."),
        Entry("history", "history.cli", "Show roles and incidents over time."),
        Entry("incident", "history.cli", "Show an incident of both gateways."),
        Entry("graphs", "history.cli", "Show round trip, loss, lag and kept changes."),
        Entry("services", "services.cli", "Show services, hooks and checks."),
        Entry("promise", "status.cli_promise", "Show the longest outage for each fault."),
        Entry("support", "history.cli_support", "Write one file for support."),
    ),
    "Operate": (
        Entry("failover", "status.cli", "Fail over to the passive gateway."),
        Entry("take-over", "status.cli_take_over", "Force this gateway to take over."),
        Entry("maintenance", "status.cli", "Switch maintenance on or off."),
        Entry("upgrade", "cli.upgrade", "Install a new firmware or extension."),
        Entry("rehearsal", "rehearsal.cli", "Rehearse a failover and measure it."),
        Entry("renewal", "renewal.cli", "Renew certificates and upgrade gateways."),
    ),
    "Configure": (
        Entry("settings", "settings.cli", "Show, change or restore the settings."),
        Entry("network", "network.cli", "Manage networks, IP aliases and routes."),
        Entry("pppoe", "pppoe.cli", "Manage PPPoE connections."),
        Entry("firewall", "firewall.cli", "Show and check firewall rules."),
        Entry("notify", "notify.cli", "Manage notification targets."),
    ),
    "Data and files": (
        Entry("database", "replication.cli", "Manage PostgreSQL and the shared data."),
        Entry("files", "files.cli", "Show and control file replication."),
        Entry("coverage", "replication.cli_coverage", "Show which tables and columns are shared."),
        Entry("definitions", "replication.definitions.cli", "Compare the definitions of both databases."),
        Entry("share", "sharing.cli", "Answer a question about what is shared."),
        Entry("verify", "replication.verify.cli", "Compare the data of both gateways."),
        Entry("migrate", "replication.migration.cli", "Apply a firmware's migrations to the pair."),
    ),
    "Form the cluster": (
        Entry("setup", "cli.setup", "Make this machine a gateway of a cluster."),
        Entry("preflight", "membership.cli", "Check this gateway without changing it."),
        Entry("create", "membership.cli", "Create a cluster and print a pairing code."),
        Entry("pairing-code", "membership.cli", "Print a new pairing code."),
        Entry("join", "membership.cli", "Join the cluster of another gateway."),
        Entry("replace", "membership.cli", "Replace a gateway that is gone for good."),
        Entry("leave", "membership.cli", "Take this gateway out of the cluster."),
    ),
    "Install": (
        Entry("agent", "cli.agent_group", "Run, install or restart the agent."),
        Entry("check", "cli.install", "Check this machine's installation."),
    ),
}
#: By group, the commands that are hidden, or declared outside their group's module.
_OTHERS = {
    "cluster": {"hooks": "cli.agent", "load-app": "cli.agent"},
    "agent": {"install": "cli.install", "uninstall": "cli.install"},
    "database": {
        **dict.fromkeys(("prepare", "unprepare"), "replication.cli_prepare"),
        **dict.fromkeys(("quarantine", "reapply", "discard", "restore", "delete"), "quarantine.cli"),
        "backup": "backup.cli",
        "aside": "archives.cli",
    },
    "files": {"open": "cli.files_open"},
}
#: Windows cannot load these, and cannot be a gateway.
_NEED_FORK = ("cli.files_open", "cli.install", "cli.setup", "cli.upgrade")


def announce_commands() -> None:
    """Tell each group where its commands are."""
    listed = {entry.name: entry.module for entries in SECTIONS.values() for entry in entries}
    for group, modules in (("cluster", listed), *_OTHERS.items()):
        for name, module in modules.items():
            if hasattr(os, "fork") or module not in _NEED_FORK:
                MODULES[group][name] = f"flask_hsmx_cluster.{module}"
