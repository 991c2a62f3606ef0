"""Imports IP aliases through the REST API."""

from ..core.web import rest
from ..core.web.page import send
from . import alias_import
from .api import ImportAliases, ImportResult


@rest.register_handler(ImportAliases)
def import_aliases(request: ImportAliases) -> ImportResult:
    return alias_import.import_alias_list(
        send, request.lines, request.port or "", request.dry_run, request.confirm_within_s
    )
