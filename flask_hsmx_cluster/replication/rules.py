"""Declarations of shared and local tables, and the default rules for undeclared ones.

:data:`RULES` follows the HSMX manual: everything is shared except language, licence, performance, SSL certificates,
firewall, backups and their settings, and each WAN interface's own addresses. The manual is ambiguous about interfaces;
:func:`rules_where` supports both readings.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from ..core.i18n.sentence import Sentence

#: Table name prefixes that only say that the table is about this machine.
_QUALIFIER = re.compile("^(system|gateway|hsmx)_?", re.IGNORECASE)


@dataclass(frozen=True)
class Shared:
    """Declare a table as shared between the two gateways.

    :param rows: SQL condition of the rows that are shared, for example ``"scope = 'shared'"``; empty: all of them.
        Its columns must be in the key.
    :param key: columns of a unique key by which rows are identified; empty: the primary key.
    :param local: columns that each gateway keeps for itself.
    :param mirrored: pairs of columns, swapped on the other gateway: ``(("own_ip", "peer_ip"),)``.
    :param bulk: the table may lag behind, and holds up no other commit.
    :param why: the reason, for the coverage page.
    :param label: columns by which people know a row in quarantine, for example ``("code",)``; empty: a name-like or
        unique column. Password-like columns are refused.
    """

    rows: str = ""
    key: tuple[str, ...] = ()
    local: tuple[str, ...] = ()
    mirrored: tuple[tuple[str, str], ...] = ()
    bulk: bool = False
    why: str = ""
    label: tuple[str, ...] = field(default=(), repr=False)  # keeps the repr of version 0.1


@dataclass(frozen=True)
class Local:
    """Declare a table as belonging to one gateway.

    :param why: the reason, for the coverage page.
    """

    why: str = ""


#: The values allowed in a table's ``info={"cluster": ...}``.
Declaration = Shared | Local | str

#: Keywords for the simple cases.
WORDS: dict[str, Shared | Local] = {"shared": Shared(), "bulk": Shared(bulk=True), "local": Local()}


@dataclass(frozen=True)
class Rule:
    """A default declaration for undeclared tables.

    :param tables: glob patterns of table names, separated by spaces.
    :param variants: patterns of further spellings, also after ``system_`` and the like. Versions 0.1 and 0.2 shared
        such tables, so they stay shared in a pair that shares them, and in models that depend on it.
    """

    tables: str
    declaration: Shared | Local
    variants: str = field(default="", repr=False)

    def fits(self, table: str) -> bool:
        """Return whether a table name matches."""
        return _fits(table, self.tables) or self.fits_variant(table)

    def fits_variant(self, table: str) -> bool:
        """Return whether a table name matches only as a variant."""
        return _fits(_QUALIFIER.sub("", table), self.variants) and not _fits(table, self.tables)


def _fits(table: str, patterns: str) -> bool:
    return any(fnmatchcase(table.lower(), pattern) for pattern in patterns.split())


def rules_where(local: str) -> tuple[Rule, ...]:
    """Return the default rules. The first match wins, and a table without a match is shared.

    :param local: ``wan`` or ``lan``: the interfaces whose own addresses are local. Those of the other kind are shared,
        and so are all virtual IPs, aliases and PPPoE connections.
    """
    own = Sentence("a %(kind)s interface's own address belongs to one gateway", kind=local.upper())
    return (
        Rule("alembic_version", Local(Sentence("each database records its own migrations")), "alembic_version*"),
        Rule("language language_settings", Local(Sentence("the language is set on each gateway")), "language*"),
        Rule("licence licence_* license license_*", Local(Sentence("a licence belongs to one gateway")), "licen[cs]*"),
        Rule(
            "performance performance_*",
            Local(Sentence("performance limits depend on each gateway's hardware")),
            "performance*",
        ),
        Rule(
            "certificate certificates certificate_* ssl_*",
            Local(Sentence("SSL certificates are installed on each gateway")),
            "certificate* ssl* tls_cert* tlscert*",
        ),
        Rule("firewall firewall_*", Local(Sentence("each gateway has its own firewall")), "firewall*"),
        Rule(
            "backup backups backup_*",
            Local(Sentence("each gateway makes its own data backups, with its own settings")),
            "backup*",
        ),
        Rule(
            f"{local}_address {local}_addresses",
            Local(own),
            f"{local}_address* {local}address* {local}_interface* {local}interface*",
        ),
        Rule(
            "interface interfaces interface_address interface_addresses network_interface network_interfaces",
            Shared(rows=f"kind <> '{local}'", why=Sentence("%(own)s; all other rows are shared", own=own)),
        ),
        Rule(
            "virtual_ip virtual_ips ip_alias ip_aliases pppoe pppoe_*",
            Shared(
                why=Sentence(
                    "virtual IPs, aliases and PPPoE connections are shared, and only the active gateway uses them"
                )
            ),
        ),
    )


#: The rules for the default of ``HSMX_CLUSTER_LOCAL_INTERFACES``.
RULES = rules_where("wan")

#: The reason shown for a table without declaration or rule.
NOT_DECLARED = Sentence("not declared: shared")
#: The reason shown for a table that a rule makes local, in a pair that shared it before.
KEPT = Sentence("not declared: this pair has shared it so far")


def rule_for(table: str, rules: tuple[Rule, ...] = RULES) -> Shared | Local | None:
    """Return the declaration of the first matching rule, or None."""
    return next((rule.declaration for rule in rules if rule.fits(table)), None)


def declared_why(found: Shared | Local) -> str:
    """Return the reason shown for a table that the host has declared."""
    return Sentence("declared: %(why)s", why=found.why) if found.why else Sentence("declared")
