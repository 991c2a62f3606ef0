"""``flask cluster coverage``."""

from ..core.cli.app_use import needs_app
from ..core.cli.base import (
    Output,
    command,
    echo,
    print_finding,
)
from . import api, text
from .scope.host_app import host_database
from .scope.rules import format_declaration, is_rule_why


@needs_app("to read its models and declarations")
@command()
def coverage() -> Output:
    """Show which tables and columns are shared.

    Only --json lists every column.
    Without the agent, it shows what is declared, and cannot tell a view from a table.
    """
    return Output(host_database().coverage(), _print_coverage)


def _print_coverage(coverage: api.Coverage) -> None:
    """Print the local tables last, where they stay on the screen. Those that only a rule makes local are the last."""
    local = [table for table in coverage["tables"] if table["kind"] == "local"]
    for table in coverage["tables"]:
        if table["kind"] != "local":
            _print_table(table)
    for warning in coverage["warnings"]:
        print_finding(warning)
    for table in sorted(local, key=lambda table: is_rule_why(table["why"])):
        _print_table(table)
    echo(text.describe_table_counts(coverage["counts"]))
    if not coverage["replicable"]:
        echo(text.NOT_POSTGRESQL)


def _print_table(table: api.TableCoverage) -> None:
    """Print a table, and those of its columns about which there is more to say."""

    def describe(name: str, kind: str) -> str:
        return f"{text.SHARING_MODES[kind][0]} {name}: {text.describe_sharing(kind)}"

    rows = f" – rows: {table['rows']}" if table["rows"] else ""
    echo(f"{describe(table['name'], table['kind'])}{rows} ({table['why']})")
    if table["kind"] == "local" and is_rule_why(table["why"]):
        echo(f"    To share it: {format_declaration(table['name'], 'shared')}")
    for field in table["fields"]:
        if table["kind"] != "local" and (field["key"] or field["why"]):
            why = f" ({field['why']})" if field["why"] else ""
            key = ", key" if field["key"] else ""
            echo(f"    {describe(field['name'], field['kind'])}{key}{why}")
