"""The checks of a join that need both databases' definitions."""

from collections.abc import Iterator

from ...core.i18n.sentence import Sentence
from ...errors import Finding
from . import api
from .comparison import DefinitionComparison
from .wording import MAX_NAMED, join_names


def list_findings(
    comparison: DefinitionComparison, joiner: str, inviter: str, is_same_firmware: bool
) -> Iterator[Finding]:
    """Refuse a gateway that lacks a shared table, and warn of the other differences."""
    for table in comparison.lacking[:MAX_NAMED]:
        yield Finding(
            "schema_table_missing",
            Sentence(
                "%(active_name)s shares the table %(name)s, but %(passive_name)s does not have it.",
                active_name=inviter,
                name=table["table"],
                passive_name=joiner,
            ),
            Sentence(
                "If the table has a model, run the firmware's migration on %(name)s. Otherwise create it there: "
                "`%(sql)s`",
                name=joiner,
                sql=table["sql"],
            ),
        )
    if comparison.differences and is_same_firmware:
        yield Finding(
            "definitions_differ",
            Sentence(
                "%(name)s and %(peer)s differ in these definitions: %(names)s.",
                name=joiner,
                peer=inviter,
                names=join_names(comparison.differences),
            ),
            Sentence(
                "After the join, the page “What is shared” has the SQL. Make the same change on both gateways, or run "
                "`%(command)s`.",
                command=api.ACCEPT_COMMAND,
            ),
            blocking=False,
        )
