"""Parses addresses and times as people write them, for pages, command line and REST.

    ADDRESS [PREFIX] [- LAST [PREFIX]] [@PORT [PREFIX]]

Only the syntax is checked here. Every :class:`ValueError` has a message for the user.
"""

import re
import unicodedata
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from fractions import Fraction
from ipaddress import IPv4Address, ip_address, ip_interface

from ..core.i18n.translate import gettext as _
from ..core.settings.model import NUMBERS
from ..core.settings.networks import MAX_ALIASES
from ..core.values import Address, Interface

#: Maximum length of an address or range, including its prefix length and port, in characters.
MAX_ADDRESS_LENGTH = 120
#: Invisible characters in pasted text: byte order mark, soft hyphen, zero-width spaces, direction marks.
_INVISIBLE = re.compile("[\ufeff\u00ad\u200b\u2060\u200e\u200f\u202a-\u202e\u2066-\u2069]")
_DASH = "\\-\u2010-\u2015\u2212~"
_ENDS = rf"(?=$|[ ,;/@#{_DASH}]|\.\.)"
_ADDRESS = r"\[?((?:[0-9a-f]*:){2,8}(?:[0-9a-f]+(?:\.[0-9]+)*)?|[0-9]+(?:\.[0-9]+)+)\]?"
_FIRST = re.compile(_ADDRESS + _ENDS, re.I)
_LAST = re.compile(rf"(?: ?(?:[{_DASH}]|\.\.\.?) ?| to ){_ADDRESS}{_ENDS}", re.I)
_LAST_NUMBER = re.compile(rf"(?: ?(?:[{_DASH}]|\.\.) ?| to )\.?([0-9]{{1,3}}){_ENDS}")
_PORT = re.compile(r" ?@ ?([^ ,;/]*)")
#: Matches text that looks like a netmask. No host address begins like this, so no slash is needed before it.
NETMASK = r"(?:255(?:\.[0-9]+)+|0(?:\.[0-9]+){3}|0xf[0-9a-f]{7})(?![\w./])"
_PREFIX = re.compile(
    rf" ?/ ?((?:[^ ,;@#.{_DASH}]|\.(?!\.))*)"
    r"| (?:(?:subnet[ -]?|net)?mask|prefix(?:[ -]?len(?:gth)?)?|cidr)[ :=]*([0-9][0-9a-fx.]*)"
    rf"|[ ,;]+(?:subnet[ :=]+)?({NETMASK})| ?\(({NETMASK})\)",
    re.I,
)
#: Maximum length of a duration as text, in characters.
MAX_TIME_LENGTH = 32
_MS = {
    name: ms
    for ms, names in (
        (1, "ms msec millisecond milliseconds"),
        (1000, "s sec secs second seconds"),
        (60_000, "m min mins minute minutes"),
        (3_600_000, "h hr hrs hour hours"),
        (86_400_000, "d day days"),
    )
    for name in names.split()
}
_NUMBER = r"[0-9]+(?:[.,][0-9]+)?|\.[0-9]+"
_TIME_PART = rf"({_NUMBER}) ?([a-z]+) ?"


@dataclass(frozen=True)
class ParsedAddress:
    """An address, or a range from ``first`` to ``last``, with prefix length and port if they were written."""

    first: Address
    last: Address
    prefix: int | None
    port: str

    def addresses(self) -> list[Interface]:
        """Return every address of the range. Without a prefix length, each gets a host prefix."""
        prefix = self.first.max_prefixlen if self.prefix is None else self.prefix
        return [ip_interface(f"{self.first + at}/{prefix}") for at in range(int(self.last) - int(self.first) + 1)]


def strip_invisible_characters(text: str) -> str:
    """Remove invisible characters."""
    return _INVISIBLE.sub("", text)


def normalise_text(text: str) -> str:
    """Normalise a text: one line, single spaces, NFC, no invisible characters."""
    return " ".join(unicodedata.normalize("NFC", strip_invisible_characters(text)).split())


def parse_leading_address(text: str) -> tuple[ParsedAddress, str]:
    """Parse the address at the start of a normalised text. Return the address and the remaining text."""
    match = _FIRST.match(text)
    if match is None:
        raise _build_invalid_address_error(text.partition(" ")[0])
    first = last = _parse_ip(match[1])
    prefix, at = _parse_prefix(text, match.end(), first, None)
    if match := _LAST.match(text, at) or _LAST_NUMBER.match(text, at):
        last = _parse_range_end(first, match)
        prefix, at = _parse_prefix(text, match.end(), first, prefix)
    name = ""
    if match := _PORT.match(text, at):
        if not (name := match[1]):
            raise ValueError(_("Write the interface's name after the @."))
        prefix, at = _parse_prefix(text, match.end(), first, prefix)
    if text[at : at + 1] not in " ,;#":
        raise ValueError(
            _(
                "“%(what)s” after the address is not understood. A range is written 10.0.0.7-10.0.0.9.",
                what=text[at : at + 40],
            )
        )
    return ParsedAddress(first, last, prefix, name), text[at:].lstrip(" ,;")


def parse_address(text: str) -> ParsedAddress:
    """Read a text that is an address or a range, and nothing else."""
    if len(text.strip()) > MAX_ADDRESS_LENGTH:
        raise ValueError(_("This is not an IP address. It is longer than %(n)s characters.", n=MAX_ADDRESS_LENGTH))
    parsed, rest = parse_leading_address(normalise_text(text))
    if rest:
        raise ValueError(
            _(
                "“%(what)s” after the address is not understood. Write one address, and a prefix length after a slash.",
                what=rest[:40],
            )
        )
    return parsed


def parse_single_address(text: str) -> ParsedAddress:
    """Read a text that is one address."""
    parsed = parse_address(text)
    if parsed.first != parsed.last:
        raise ValueError(_("This is a range. Write one address here."))
    return parsed


def find_address(text: str) -> str:
    """Return the first substring that looks like an address or a netmask; '' if there is none."""
    if match := re.search(r"(?<![\d.])\d{1,4}(\.\d{1,4}){3}", text):
        return match[0]
    for match in re.finditer(r"[\w:]{4,}", text):
        if match[0].count(":") > 1:
            with suppress(ValueError):  # the match is no IP address, but for example a MAC address or a time of day
                return str(ip_address(match[0]))
    return ""


def resolve_port_name(text: str, known: Collection[str] = ()) -> str:
    """Return a port's name as the gateway spells it. Linux names are case-sensitive, so an exact match wins."""
    name = normalise_text(text).lstrip("@ ")
    if name in known:
        return name
    alike = [other for other in known if other.lower() == name.lower()]
    return alike[0] if len(alike) == 1 else name


def resolve_address_port(parsed: ParsedAddress, default: str, known: Collection[str] = ()) -> str:
    """Return the port from an address's ``@port`` suffix or from the separate port field. The two must agree."""
    own = resolve_port_name(parsed.port, known)
    other = resolve_port_name(default, known)
    if own and other and own.lower() != other.lower():
        raise ValueError(_("Two interfaces are named, %(one)s and %(other)s. Remove one.", one=own, other=other[:40]))
    return other or own


def _parse_ip(text: str) -> Address:
    try:
        return ip_address(text)
    except ValueError:
        raise _build_invalid_address_error(text) from None


def _build_invalid_address_error(text: str) -> ValueError:
    why = ""
    if re.fullmatch(r"[0-9]{1,4}(\.[0-9]{1,4})+", text):
        why = _("An IPv4 address is four numbers from 0 to 255.")
        if re.search(r"\b0[0-9]", text):
            why = _("Remove the leading zeros: some programs read 010 as 8, others as 10.")
    elif text[:1].isdigit() and not text.isascii():
        unexpected = next(char for char in text if not char.isascii())
        why = _("Type it again without the character U+%(code)04X.", code=ord(unexpected))
    return ValueError(f"{_('This is not an IP address.')} {why}".strip())


def _parse_range_end(first: Address, match: re.Match[str]) -> Address:
    if match.re is _LAST:
        last = _parse_ip(match[1])
    elif first.version == 6 or (" " in match[0] and re.match(rf" (?!{NETMASK})\w", match.string[match.end() :])):
        # A short range end is ambiguous: "::9-12" may be decimal or hex, and in "10.0.0.7 - 12 printers" it is a note.
        raise ValueError(_("If this is a range, write its last address in full."))
    else:
        last = _parse_ip(f"{str(first).rpartition('.')[0]}.{match[1]}")
    if last.version != first.version or int(last) < int(first):
        raise ValueError(_("Write a range from its lowest address to its highest, both IPv4 or both IPv6."))
    if int(last) - int(first) >= MAX_ALIASES:
        raise ValueError(_("The range has more than %(n)s addresses. Check its last one.", n=MAX_ALIASES))
    return last


def _parse_prefix(text: str, at: int, address: Address, before: int | None) -> tuple[int | None, int]:
    """Parse the prefix length at offset ``at``.

    Return the length (``before`` if none is written) and the next offset.
    """
    while match := _PREFIX.match(text, at):
        length = _parse_prefix_length("".join(match.groups("")), address)
        if before not in (None, length):
            raise ValueError(
                _("Two prefix lengths are named, /%(one)s and /%(other)s. Remove one.", one=before, other=length)
            )
        before = length
        at = match.end()
    return before, at


def _parse_prefix_length(text: str, address: Address) -> int:
    number = re.fullmatch(r"([0-9]{1,4})(\.0+)?", text)  # spreadsheets export 24 as 24.0
    if number and int(number[1]) <= address.max_prefixlen:
        return int(number[1])
    hexadecimal = text.lower().startswith("0x")
    if address.version == 6 or not (hexadecimal or text.count(".") > 1):
        raise ValueError(
            _("The prefix length after the slash is a number from 1 to %(most)s.", most=address.max_prefixlen)
        )
    try:
        bits = f"{int(IPv4Address(int(text, 16) if hexadecimal else text)):032b}"
    except ValueError:
        bits = ""
    if not bits or "01" in bits:
        raise ValueError(
            _("%(mask)s is not a netmask. Write one like 255.255.255.0, or a prefix length like /24.", mask=text[:40])
        )
    return bits.count("1")


def parse_time(text: str, unit: str) -> int:
    """Convert a duration such as ``200ms``, ``0.2 s`` or ``1h 30min`` to the given unit, without rounding.

    A bare number is taken to be in that unit. If the unit is empty, the text is parsed as a plain count.

    :raises ValueError: the input is invalid. The message is written for the user.
    """
    if len(text.strip()) > MAX_TIME_LENGTH:
        raise ValueError(_("At most %(n)s characters.", n=MAX_TIME_LENGTH))
    text = normalise_text(text).lower()
    with suppress(ValueError):
        return int(text)
    if not unit:
        raise ValueError(_("Enter a whole number."))
    if re.fullmatch(_NUMBER, text):
        text += unit
    parts = re.findall(_TIME_PART, text)
    if not re.fullmatch(f"(?:{_TIME_PART})+", text) or any(name not in _MS for _number, name in parts):
        raise ValueError(_("Enter a whole number of %(unit)s, or a time such as 200ms, 3s, 5min or 1h.", unit=unit))
    if any(re.fullmatch(r"[1-9][0-9]{0,2}[.,][0-9]{3}", number) for number, _name in parts):
        raise ValueError(_("This may be thousands or a fraction. Write it without point or comma."))
    value = sum(Fraction(number.replace(",", ".")) * _MS[name] for number, name in parts) / Fraction(_MS[unit])
    if value.denominator != 1:
        raise ValueError(
            _(
                "This is set in whole %(unit)s: enter %(low)s or %(high)s.",
                unit=unit,
                low=int(value),
                high=int(value) + 1,
            )
        )
    return int(value)


def parse_number(name: str, text: str) -> int | None:
    """Parse the value of a setting in :data:`NUMBERS`."""
    return parse_stale_data_wait(text) if name == "stale_wait_s" else parse_time(text, NUMBERS[name].unit)


def parse_stale_data_wait(text: str) -> int | None:
    """Parse how long a gateway with stale data waits, in seconds. ``never`` (None) means until an operator acts.

    :raises ValueError: the input is invalid. The message is written for the user.
    """
    if normalise_text(text).lower() == "never":
        return None
    if not normalise_text(text)[:1].isdigit():
        raise ValueError(_("Enter a number of seconds, or never."))
    return parse_time(text, "s")
