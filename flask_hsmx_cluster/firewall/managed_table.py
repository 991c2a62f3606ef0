"""An nftables table of the agent that exists only while it is needed, and that is restored after a flush."""

from collections.abc import Iterable

from ..core.linux import nftables
from ..core.linux.nftables import ToolFailed, ToolTimedOut


class ManagedTable:
    """An nftables table that the agent maintains. No command runs while the table is not needed."""

    def __init__(self, family: str, name: str) -> None:
        self._family = family
        self._name = name
        self._body: str | None = None  # None means unknown: an earlier agent may have left a table
        self._listing: str | None = None

    def apply(self, body: str, elements: str = "") -> bool:
        """Install the nftables table unless it is up to date. Return whether another program had changed or removed it.

        :param body: the table's sets and chains. An empty string removes the table.
        :param elements: commands that fill the sets of a new table.
        :raises ToolFailed: the table cannot be set.
        """
        if not body:
            self._remove()
            return False
        unchanged = body == self._body
        if unchanged and self._list_table() in (self._listing, None):
            return False
        was_altered = unchanged and self._listing is not None
        self._body = None
        nftables.run("nft", "-f", "-", stdin=nftables.build_replace_script(self._name, body, self._family) + elements)
        self._body = body
        self._listing = self._list_table()
        return was_altered

    def _remove(self) -> None:
        if self._body != "":
            self._body = ""
            try:
                nftables.run("nft", "-f", "-", stdin=nftables.build_replace_script(self._name, "", self._family))
            except ToolFailed as error:  # if nft or this table family is unavailable, there is no table to remove
                self._body = None if isinstance(error, ToolTimedOut) else ""

    def _list_table(self) -> str | None:
        """Return the table's listing, or None if that is unknown."""
        try:
            # --terse omits set elements, which change often. The handle reveals a saved copy, with stale elements.
            return nftables.list_table(self._name, self._family, "--terse", "--handle")
        except ToolFailed:
            return None


def format_name_set(ports: Iterable[str]) -> str:
    """Return port names as an nftables set.

    :raises ToolFailed: a name is invalid.
    """
    return "{ " + ", ".join(f'"{nftables.validate_port(port)}"' for port in ports) + " }"
