"""The texts about an archive of either kind, for the page and the command."""

from types import SimpleNamespace
from typing import cast

from ..core.i18n.formats import format_size
from ..core.i18n.translate import ngettext
from ..quarantine import text as tables
from ..replication.storage.archive_info import Archive
from .api import FileArchive


def format_amount(archive: Archive | FileArchive) -> str:
    """Return an archive's size, such as ``3 files, 32 kB``."""
    if "tables" in archive:
        return tables.format_archive_size(cast(Archive, archive))
    return f"{ngettext('%(n)s file', '%(n)s files', archive['files'])}, {format_size(archive['bytes'])}"


#: The functions that templates call as ``say``. Hosts override templates, so these names must not change.
TEMPLATE_NAMES = SimpleNamespace(**{**vars(tables.TEMPLATE_NAMES), "amount": format_amount})
