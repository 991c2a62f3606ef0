"""The form of the settings page, and the base of all forms that change the settings.

:func:`build_form_data` fills :class:`SettingsForm` from the settings, and ``to_settings`` reads them back. The form
checks single fields. :mod:`.rules` checks the settings as a whole, and its findings are shown beside their fields.
Labels and hints are in the template ``_settings_fields.html``. A *port* is a network interface.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from wtforms import BooleanField, Field, FieldList, Form, FormField, HiddenField, StringField, TextAreaField
from wtforms.validators import Optional

from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.settings import interfaces as interfaces_config
from ..core.settings import model as settings
from ..core.settings.addressing import PORT_NAME
from ..core.settings.json_form import (
    AdvancedSettingsJson,
    LinkEndJson,
    LinkJson,
    NodeJson,
    SettingsJson,
    VirtualIPJson,
)
from ..core.settings.model import LINK_KINDS, NUMBERS
from ..core.values import read
from ..core.web.form_fields import ChoiceField, Ports, clean, make_parser_validator, make_trim_filter
from ..core.web.forms import ClusterForm
from . import fields, parsing
from . import interface_edit as interfaces_edit
from .api import InterfaceRow
from .form_fields import PortField, build_number_field, validate_stale_data_wait

#: Maximum length of an address list that the form shows again, in characters. The longest valid list fits.
MAX_ADDRESSES_LENGTH = 1024
#: The wait with outdated data is chosen from a list instead.
_TYPED_NUMBERS = [name for name in NUMBERS if name != "stale_wait_s"]


class PortAndAddressForm(Form):
    """A port and an address on that port. Both fields must be filled in, or neither."""

    port = PortField()
    address = StringField(
        filters=[clean], validators=[Optional(), make_parser_validator(fields.parse_address_with_prefix, "port")]
    )

    @property
    def is_filled(self) -> bool:
        return bool(self.port.data or self.address.data)

    def validate(self, extra_validators: Any = None) -> bool:
        valid = bool(super().validate(extra_validators))
        if self.port.data and not self.address.data:
            self.address.errors = [_("Enter the address on %(port)s.", port=self.port.data)]
        elif self.address.data and not self.port.data:
            self.port.errors = [_("Choose the interface of this address.")]
        else:
            return valid
        return False

    def require(self, message: str) -> bool:
        """Return whether the form is filled in. If it is not, attach an error message."""
        if not self.is_filled:
            self.address.errors = [message]
        return self.is_filled

    def find_field(self, path: Sequence[str]) -> Field:
        """Return the form field for the last part of a validation finding's field path."""
        return self[path[0] if path and path[0] in self else "address"]

    def to_link_end(self) -> LinkEndJson:
        """Return the input as a link's end in the settings."""
        return {
            "port": self.port.data,
            "address": str(fields.parse_address_with_prefix(self.address.data, self.port.data)),
        }


class VirtualIPForm(PortAndAddressForm):
    """A virtual IP and its port."""

    off_subnet = BooleanField()
    virtual_mac = BooleanField()

    def to_virtual_ip(self) -> VirtualIPJson:
        return {**self.to_link_end(), "off_subnet": self.off_subnet.data, "virtual_mac": self.virtual_mac.data}


class LinkForm(Form):
    """A link's two ends: this gateway's and the peer's."""

    mine = FormField(PortAndAddressForm)
    other = FormField(PortAndAddressForm)


class InterfaceForm(Form):
    """The own addresses of both gateways on one port."""

    port = HiddenField(filters=[clean])
    mine = TextAreaField(
        filters=[make_trim_filter(MAX_ADDRESSES_LENGTH)],
        validators=[make_parser_validator(interfaces_edit.parse_addresses)],
    )
    other = TextAreaField(
        filters=[make_trim_filter(MAX_ADDRESSES_LENGTH)],
        validators=[make_parser_validator(interfaces_edit.parse_addresses)],
    )
    apart = BooleanField()

    def to_row(self) -> InterfaceRow:
        """Return the input of a valid form as a row of the interfaces table."""
        mine, other = (tuple(interfaces_edit.parse_addresses(field.data)) for field in (self.mine, self.other))
        return InterfaceRow(self.port.data, mine, other, self.apart.data, False)


class _FieldListIgnoringBadNames(FieldList):
    """A field list that ignores malformed field names."""

    def _extract_indices(self, prefix: str, formdata: Iterable[str]) -> Iterator[int]:
        pattern = re.compile(re.escape(prefix) + r"-([0-9]{1,4})-")
        for name in formdata:
            if match := pattern.match(name):
                yield int(match[1])


class BaseRevisionForm(ClusterForm):
    """A form that records which settings revision it is based on. Without further fields, it is a single button."""

    base_revision = HiddenField(default="0")


class NumbersForm(BaseRevisionForm):
    """A field for each advanced setting that is typed as a number, such as ``heartbeat_ms``."""


for _name in _TYPED_NUMBERS:
    setattr(NumbersForm, _name, build_number_field(NUMBERS[_name].limits, NUMBERS[_name].unit))


class SettingsForm(NumbersForm):
    """The form of *Network / Cluster settings*. It has a column for each gateway."""

    #: The node id of the gateway that is shown in the form's first column.
    node = HiddenField(default="")
    enabled = BooleanField(default=True)
    vip0 = FormField(VirtualIPForm)
    vip1 = FormField(VirtualIPForm)
    sync = FormField(LinkForm)
    backup = FormField(LinkForm)
    service = FormField(LinkForm)
    interfaces = _FieldListIgnoringBadNames(FormField(InterfaceForm), max_entries=interfaces_config.MAX_INTERFACES)
    stale_wait = ChoiceField(
        default=str(settings.STALE_WAIT_S.default),
        validators=[make_parser_validator(validate_stale_data_wait)],
        choices=[
            ("0", Sentence("none: serve at once")),
            ("60", "1 min"),
            ("300", "5 min"),
            ("900", "15 min"),
            ("3600", "1 h"),
            ("never", Sentence("until an operator takes over")),
        ],
    )
    preferred = ChoiceField(choices=[("", Sentence("none"))])
    references = TextAreaField(validators=[make_parser_validator(fields.parse_reference_addresses)])

    #: The node ids of this gateway and its peer; empty if absent.
    own_id = ""
    peer_id = ""

    def offer(self, ports: Ports, peer_ports: Ports | None = None, *, own_id: str, peer_id: str = "") -> None:
        """Set the choices of gateways and ports.

        :param peer_ports: the other gateway's network ports, or None if they are unknown.
        """
        self.own_id = own_id
        self.peer_id = peer_id
        if peer_id:
            self.preferred.choices = [("", _("none")), (own_id, _("This gateway")), (peer_id, _("The other gateway"))]
        for vip in (self.vip0, self.vip1):
            vip.form.port.offer(ports)
        for link in self._list_link_fields():
            link.mine.form.port.offer(ports)
            if peer_ports is None:
                link.other.form.port.suggest(ports)
            else:
                link.other.form.port.offer([port for port in peer_ports if PORT_NAME.fullmatch(port["name"])])

    def swap_columns_if_rendered_by_peer(self, node_id: str) -> bool:
        """Swap the two gateways' columns if the other gateway rendered the form. Return whether they were swapped.

        That happens if a virtual IP moved between showing the page and saving it.
        """
        if self.node.data in ("", node_id):
            return False
        self.node.data = node_id
        for link in self._list_link_fields():
            mine = link.mine.form
            other = link.other.form
            for name in ("port", "address"):
                mine[name].data, other[name].data = other[name].data, mine[name].data
        for row in self.interfaces:
            row.form.mine.data, row.form.other.data = row.form.other.data, row.form.mine.data
        return True

    def validate(self, extra_validators: Any = None) -> bool:
        valid = [bool(super().validate(extra_validators))]
        valid.append(self.vip0.form.require(_("Enter the virtual IP.")))
        valid.append(self.sync.mine.form.require(_("Enter this gateway's address on the sync link.")))
        if self.peer_id:
            valid.append(self.sync.other.form.require(_("Enter the other gateway's address on the sync link.")))
            valid += [self._require_both_link_ends(link) for link in (self.backup, self.service)]
        return all(valid)

    def fill_peer_column(self, ports: Ports, peer_ports: Ports) -> list[str]:
        """Fill the peer's column with the addresses of the peer's ports that have the same names.

        Return the ports that could not be filled in, because the peer lacks the port or its address is ambiguous.
        """
        mine = [link.mine.form for link in self._list_link_fields()]
        proposals = match_peer_addresses_by_port(ports, peer_ports, {end.port.data: end.address.data for end in mine})
        unmatched = []
        for link in self._list_link_fields():
            name = link.mine.form.port.data
            if name and proposals.get(name):
                link.other.form.port.data = name
                link.other.form.address.data = proposals[name]
            elif name:
                unmatched.append(name)
        return unmatched

    def to_settings(self, cluster_id: str, nodes: Sequence[NodeJson]) -> SettingsJson:
        """Return the settings from a valid form."""
        columns = [("mine", self.own_id), ("other", self.peer_id)][: 2 if self.peer_id else 1]
        links: list[LinkJson] = []
        for kind, link in zip(LINK_KINDS, self._list_link_fields(), strict=True):
            ends = {node: link[column].form.to_link_end() for column, node in columns if link[column].form.is_filled}
            if ends:
                links.append({"kind": kind, "ends": ends})
        return {
            "cluster_id": cluster_id,
            "nodes": list(nodes),
            "virtual_ips": [vip.form.to_virtual_ip() for vip in self._list_filled_virtual_ips()],
            "links": links,
            "advanced": self._read_advanced(),
        }

    def has_advanced_messages(self) -> bool:
        """Return whether an advanced setting has an error or a finding, so that its section must be open."""
        advanced = (self._find_field(["advanced", name]) for name in vars(settings.Advanced()))
        return any(field.errors or self.findings.get(field.name) for field in advanced if field is not None)

    def _read_advanced(self) -> AdvancedSettingsJson:
        advanced = read(AdvancedSettingsJson, {name: self[name].data for name in _TYPED_NUMBERS})
        advanced["stale_wait_s"] = parsing.parse_stale_data_wait(self.stale_wait.data)
        advanced["references"] = fields.parse_reference_addresses(self.references.data or "")
        if self.preferred.data:
            advanced["preferred"] = self.preferred.data
        else:
            del advanced["preferred_delay_min"]
        return advanced

    def _list_link_fields(self) -> tuple[FormField, ...]:
        return self.sync, self.backup, self.service

    def _list_filled_virtual_ips(self) -> list[FormField]:
        return [vip for vip in (self.vip0, self.vip1) if vip.form.is_filled]

    def _require_both_link_ends(self, link: FormField) -> bool:
        """Require that a link is filled in for both gateways or for neither."""
        mine = link.mine.form
        other = link.other.form
        if mine.is_filled == other.is_filled:
            return True
        (other if mine.is_filled else mine).address.errors = [_("Enter both ends, or neither.")]
        return False

    def _find_field(self, path: list[str]) -> Field | None:
        match path:
            case ["virtual_ips", index, *rest] if index in ("0", "1"):
                filled = [*self._list_filled_virtual_ips(), self.vip0, self.vip1]
                return filled[int(index)].form.find_field(rest)
            case ["links", kind, *rest] if kind in LINK_KINDS:
                column = "mine" if not rest or rest[0] in ("", "self", self.own_id) else "other"
                return self[kind][column].form.find_field(rest[1:])
            case ["interfaces", *port, node]:  # a port's name may contain dots
                for row in self.interfaces:
                    if row.form.port.data == ".".join(port):
                        return row.form.mine if node in ("", self.own_id) else row.form.other
            case ["advanced", "stale_wait_s"]:
                return self.stale_wait
            case ["advanced", name, *_rest] if name in self:
                return self[name]
        return None


def build_form_data(current: SettingsJson, node_id: str, revision: int) -> dict[str, object]:
    """Return settings as data of a :class:`SettingsForm`."""
    data: dict[str, object] = {"base_revision": str(revision), "node": node_id, **current["advanced"]}
    wait = current["advanced"].get("stale_wait_s", settings.STALE_WAIT_S.default)
    data["stale_wait"] = "never" if wait is None else str(wait)
    data["references"] = "\n".join(current["advanced"]["references"])
    data |= {f"vip{number}": vip for number, vip in enumerate(current["virtual_ips"][:2])}
    for link in current["links"]:
        columns = {("mine" if node == node_id else "other"): end for node, end in link["ends"].items()}
        data[link["kind"]] = columns
    return data


def match_peer_addresses_by_port(ports: Ports, peer_ports: Ports, entered: Mapping[str, str]) -> dict[str, str | None]:
    """Map each local port to the peer's address on the port of the same name.

    The value is None if the peer lacks that port, has no address on it, or has several that fit equally well.

    :param entered: this gateway's address in the form, by port; the default is the port's current addresses.
    """
    peer_addresses = {port["name"]: port["addresses"] for port in peer_ports}
    matches: dict[str, str | None] = {}
    for port in ports:
        candidates = _filter_usable_addresses(peer_addresses.get(port["name"], []))
        own = _filter_usable_addresses([entered.get(port["name"], "")]) or _filter_usable_addresses(port["addresses"])
        subnets = [fields.parse_address_with_prefix(address).network for address in own]
        same_subnet = [item for item in candidates if fields.parse_address_with_prefix(item).network in subnets]
        best = same_subnet or candidates
        matches[port["name"]] = best[0] if len(best) == 1 else None
    return matches


def _filter_usable_addresses(items: Sequence[str]) -> list[str]:
    """Return the addresses that are valid in the settings. Link-local addresses, for example, are left out."""
    usable = []
    for item in items:
        with suppress(ValueError):
            fields.parse_address_with_prefix(item)
            usable.append(item)
    return usable
