"""How much of everything a site has."""

from dataclasses import asdict, dataclass


@dataclass(frozen=True)
class Size:
    """The defaults are the least that any site has.

    :param rows: in the table ``voucher``. Each other table has a few.
    :param partitions: of one of the tables.
    :param files: of 1 kB each, a hundred to a directory.
    :param days: of history.
    :param quarantined: changes, each from a transaction of its own.
    """

    tables: int = 20
    partitions: int = 0
    rows: int = 10_000
    quarantined: int = 0
    files: int = 0
    file_mb: int = 0
    aliases: int = 0
    vlans: int = 0
    revisions: int = 0
    events: int = 0
    days: int = 0

    def divide(self, divisor: int) -> Size:
        """Return a site that has so many times less, rounded up."""
        least = asdict(Size())
        return Size(**{name: max(least[name], -(-value // divisor)) for name, value in asdict(self).items()})

    def describe(self) -> str:
        return ", ".join(f"{name} {value:,}" for name, value in asdict(self).items() if value)
