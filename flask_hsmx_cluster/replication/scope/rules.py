"""Declarations of shared and local tables, and the default rules for undeclared ones.

:data:`RULES` follows the HSMX manual: everything is shared except language, licence, performance, SSL certificates,
firewall, backups and their settings, and each WAN interface's own addresses. The manual is ambiguous about interfaces;
:func:`rules_where` supports both readings.
"""

import json
import re
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from ...core.i18n.sentence import Sentence

#: Table name prefixes, such as ``system_``, that are ignored when a name is matched against a rule's variants.
_QUALIFIER = re.compile("^(system|gateway|hsmx)_?", re.IGNORECASE)


@dataclass(frozen=True)
class Shared:
    """Declare a table as shared between the two gateways.

    :param rows: an SQL condition that selects the shared rows, for example ``"scope = 'shared'"``. It may only use key
        columns. By default all rows are shared.
    :param key: the columns of a unique key that identifies rows. The default is the primary key.
    :param local: columns that each gateway keeps for itself.
    :param mirrored: pairs of columns, swapped on the other gateway: ``(("own_ip", "peer_ip"),)``.
    :param bulk: whether the table may lag behind, so that it delays no other commit.
    :param why: the reason, for the coverage page.
    :param label: the columns that name a row in the quarantine, for example ``("code",)``. The default is a name-like
        or unique column. Password-like columns are refused.
    """

    rows: str = ""
    key: tuple[str, ...] = ()
    local: tuple[str, ...] = ()
    mirrored: tuple[tuple[str, str], ...] = ()
    bulk: bool = False
    why: str = ""
    label: tuple[str, ...] = field(default=(), repr=False)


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
    :param variants: patterns of alternative table names, which also match after a prefix such as ``system_``. Such a
        table stays shared if a pair of gateways already shares it, or if the models need that.
    """

    tables: str
    declaration: Shared | Local
    variants: str = field(default="", repr=False)

    def fits(self, table: str) -> bool:
        """Return whether a table name matches this rule."""
        return _fits(table, self.tables) or self.fits_variant(table)

    def fits_variant(self, table: str) -> bool:
        """Return whether a table name matches only this rule's alternative patterns, and not its main patterns."""
        return _fits(_QUALIFIER.sub("", table), self.variants) and not _fits(table, self.tables)


def _fits(table: str, patterns: str) -> bool:
    return any(fnmatchcase(table.lower(), pattern) for pattern in patterns.split())


def rules_where(local: str) -> tuple[Rule, ...]:
    """Return the default rules. The first match wins, and a table without a match is shared.

    :param local: ``wan`` or ``lan``, the kind of interface whose addresses each gateway keeps for itself. The addresses
        of the other kind are shared, and so are all virtual IPs, aliases and PPPoE connections.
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
#: The reason shown for a table in the site's key.
IN_KEY = Sentence("declared in HSMX_CLUSTER_SHARED_TABLES")
#: The reason shown for a table that only the database has.
NO_MODEL = Sentence("it has no model or declaration")
#: The reasons shown for a table that is shared otherwise than the declarations say.
INHERITED = Sentence("not declared: this pair has shared it so far")
STILL_LOCAL = Sentence("declared as shared, but what was local stays so until that is safe or decided")
ANSWERED = Sentence("not declared: an operator has decided")
#: The reasons why the database keeps a relation local, whatever is declared.
VIEW = Sentence("a view: each gateway computes its own")
UNPUBLISHABLE = Sentence("unlogged or foreign: PostgreSQL cannot replicate it")


def rule_for(table: str, rules: tuple[Rule, ...] = RULES) -> Shared | Local | None:
    """Return the declaration of the first matching rule, or None."""
    return next((rule.declaration for rule in rules if rule.fits(table)), None)


def format_declaration(table: str, word: str) -> str:
    """Return the line of Python that declares a table, given as ``schema.table``."""
    return f'cluster.scope({json.dumps(table.removeprefix("public."), ensure_ascii=False)}, "{word}")'


def rule_why(why: str) -> Sentence:
    """Return the reason shown for a table that a default rule decides on."""
    return Sentence("rule: %(why)s", why=why)


def is_rule_why(why: str) -> bool:
    return why.startswith(rule_why(""))


def declared_why(found: Shared | Local) -> str:
    """Return the reason shown for a table that the host has declared."""
    return Sentence("declared: %(why)s", why=found.why) if found.why else Sentence("declared")
