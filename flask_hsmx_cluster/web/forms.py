"""The form base classes, and the forms of the main pages.

A form validates its fields; findings that span fields are attached afterwards. Invalid input is shown again.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from flask import abort, current_app, request
from flask_wtf import FlaskForm
from wtforms import BooleanField, Field, FieldList, Form, FormField, HiddenField, StringField, TextAreaField
from wtforms.validators import Length, Optional, StopValidation

from ..errors import Finding
from ..interfaces import config as interfaces_config
from ..interfaces import edit as interfaces_edit
from ..sentence import Sentence
from ..settings import fields, parsing
from ..settings import model as settings
from ..translate import gettext as _
from .csrf import needs_token
from .form_fields import ChoiceField, PortField, Ports, check_stale_wait, clean, number, parsed_by, required, trimmed

LINK_KINDS = ("sync", "backup", "service")
NUMBERS = ("heartbeat_ms", "ping_pongs", "lease_s", "boot_hold_s", "announce_refresh_s")
#: Characters of an address list that are shown again: enough for all addresses of a port.
MAX_ADDRESSES_LENGTH = 1024


class EndForm(Form):
    """A port and an address there: both or neither."""

    port = PortField()
    address = StringField(filters=[clean], validators=[Optional(), parsed_by(fields.interface, "port")])

    @property
    def typed(self) -> bool:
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

    def end(self) -> dict[str, Any]:
        """Return the input as a link's end in the settings."""
        return {"port": self.port.data, "address": str(fields.interface(self.address.data, self.port.data))}


class VirtualIPForm(EndForm):
    """A virtual IP and its port."""

    off_subnet = BooleanField()
    virtual_mac = BooleanField()

    def end(self) -> dict[str, Any]:
        return {**super().end(), "off_subnet": self.off_subnet.data, "virtual_mac": self.virtual_mac.data}


class LinkForm(Form):
    """A link's two ends: this gateway's and the peer's."""

    mine = FormField(EndForm)
    other = FormField(EndForm)


class InterfaceForm(Form):
    """The own addresses of both gateways on one port."""

    port = HiddenField(filters=[clean])
    mine = TextAreaField(filters=[trimmed(MAX_ADDRESSES_LENGTH)], validators=[parsed_by(interfaces_edit.addresses)])
    other = TextAreaField(filters=[trimmed(MAX_ADDRESSES_LENGTH)], validators=[parsed_by(interfaces_edit.addresses)])
    apart = BooleanField()

    def row(self) -> interfaces_edit.Row:
        """Return the input of a valid form."""
        mine, other = (tuple(interfaces_edit.addresses(field.data)) for field in (self.mine, self.other))
        return interfaces_edit.Row(self.port.data, mine, other, self.apart.data, False)


class _Rows(FieldList):
    """A field list that ignores malformed field names."""

    def _extract_indices(self, prefix: str, formdata: Iterable[str]) -> Iterator[int]:
        wanted = re.compile(re.escape(prefix) + r"-([0-9]{1,4})-")
        for name in formdata:
            if found := wanted.match(name):
                yield int(found[1])


class BaseForm(FlaskForm):
    """Base of all forms. Hidden fields have no id, because a page has several forms."""

    class Meta(FlaskForm.Meta):
        """Protects against other sites whatever the host's setting is. Never reads JSON: the fields expect strings."""

        @property
        def csrf(self) -> bool:
            if current_app.testing and not needs_token():
                return False
            if not self.csrf_secret:  # no ClusterError: its page has forms, too
                abort(500, "The cluster's pages cannot protect their forms: the app has no SECRET_KEY. Set one.")
            # Pages always carry a token: behind a proxy that rewrites Host, their own posts look cross-site.
            return request.method != "POST" or needs_token()

        def wrap_formdata(self, form: Form, formdata: Any) -> Any:
            return request.form if request.is_json else super().wrap_formdata(form, formdata)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Templates know it by this name, whatever the host's WTF_CSRF_FIELD_NAME is.
        self.csrf_token = self[self.meta.csrf_field_name] if self.meta.csrf else ""
        for field in self:
            if isinstance(field, HiddenField):
                field.render_kw = {"id": False}

    def expired(self) -> bool:
        """Return whether the form was refused because it lacked a fresh token, as after a long pause."""
        return self.meta.csrf_field_name in self.errors


class ClusterForm(BaseForm):
    """Base of the forms that hold settings: it knows which field a finding is about."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        #: Findings by field name; those without a field are under the empty name.
        self.findings: dict[str, list[Finding]] = {}

    def attach(self, findings: Iterable[Finding]) -> bool:
        """Show findings beside the fields that they are about. Return True if one of them is blocking."""
        blocking = False
        for finding in findings:
            field = self._field(finding.field.split("."))
            known = self.findings.setdefault(field.name if field is not None else "", [])
            if finding not in known:
                known.append(finding)
            blocking = blocking or finding.blocking
        return blocking

    def _field(self, path: list[str]) -> Field | None:
        """Return the field that a finding's path names. A finding without a field is shown above the form."""
        return None

    def _require(self, end: EndForm, text: str) -> bool:
        if end.typed:
            return True
        end.address.errors = [text]
        return False


class RevisionForm(ClusterForm):
    """A form that changes the settings and carries its base revision. Used directly, it is a single button."""

    base_revision = HiddenField(default="0")


class SettingsForm(RevisionForm):
    """*Network / Cluster settings*: this gateway's column and, once it has joined, the peer's."""

    #: The node whose column is the first one.
    node = HiddenField(default="")
    enabled = BooleanField(default=True)
    vip0 = FormField(VirtualIPForm)
    vip1 = FormField(VirtualIPForm)
    sync = FormField(LinkForm)
    backup = FormField(LinkForm)
    service = FormField(LinkForm)
    interfaces = _Rows(FormField(InterfaceForm), max_entries=interfaces_config.MAX_INTERFACES)
    heartbeat_ms = number(settings.HEARTBEAT_MS, "ms")
    ping_pongs = number(settings.PING_PONGS)
    lease_s = number(settings.LEASE_S, "s")
    boot_hold_s = number(settings.BOOT_HOLD_S, "s")
    announce_refresh_s = number(settings.ANNOUNCE_REFRESH_S, "s")
    stale_wait = ChoiceField(
        default=str(settings.STALE_WAIT_S[1]),
        validators=[parsed_by(check_stale_wait)],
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
    preferred_delay_min = number(settings.PREFERRED_DELAY_MIN, "min")
    references = TextAreaField(validators=[parsed_by(fields.references)])

    #: The node ids of this gateway and its peer; empty if absent.
    own_id = ""
    peer_id = ""

    def offer(self, ports: Ports, peer_ports: Ports | None = None, *, own_id: str, peer_id: str = "") -> None:
        """Set the choices of gateways and ports.

        :param peer_ports: the other gateway's, or None if they are not known now.
        """
        self.own_id = own_id
        self.peer_id = peer_id
        if peer_id:
            self.preferred.choices = [("", _("none")), (own_id, _("This gateway")), (peer_id, _("The other gateway"))]
        for vip in (self.vip0, self.vip1):
            vip.form.port.offer(ports)
        for link in self._links():
            link.mine.form.port.offer(ports)
            if peer_ports is None:
                link.other.form.port.suggest(ports)
            else:
                link.other.form.port.offer(peer_ports)

    def turn_to(self, node_id: str) -> bool:
        """Swap the columns if the page was made by the other gateway; return whether it was.

        That happens if a virtual IP moved between showing the page and saving it.
        """
        if self.node.data in ("", node_id):
            return False
        self.node.data = node_id
        for link in self._links():
            mine = link.mine.form
            other = link.other.form
            for name in ("port", "address"):
                mine[name].data, other[name].data = other[name].data, mine[name].data
        for row in self.interfaces:
            row.form.mine.data, row.form.other.data = row.form.other.data, row.form.mine.data
        return True

    def validate(self, extra_validators: Any = None) -> bool:
        valid = [bool(super().validate(extra_validators))]
        valid.append(self._require(self.vip0.form, _("Enter the virtual IP.")))
        valid.append(self._require(self.sync.mine.form, _("Enter this gateway's address on the sync link.")))
        if self.peer_id:
            valid.append(self._require(self.sync.other.form, _("Enter the other gateway's address on the sync link.")))
            valid += [self._paired(link) for link in (self.backup, self.service)]
        return all(valid)

    def fill_other(self, ports: Ports, peer_ports: Ports) -> list[str]:
        """Fill the other column from the other gateway's ports of the same names.

        Return the ports of this column that the other gateway does not have, or whose address there is not
        clear: nothing is guessed.
        """
        mine = [link.mine.form for link in self._links()]
        proposals = match_ports(ports, peer_ports, {end.port.data: end.address.data for end in mine})
        unmatched = []
        for link in self._links():
            name = link.mine.form.port.data
            if name and proposals.get(name):
                link.other.form.port.data = name
                link.other.form.address.data = proposals[name]
            elif name:
                unmatched.append(name)
        return unmatched

    def to_settings(self, cluster_id: str, nodes: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
        """Return the settings from a valid form."""
        columns = [("mine", self.own_id), ("other", self.peer_id)][: 2 if self.peer_id else 1]
        links = []
        for kind, link in zip(LINK_KINDS, self._links(), strict=True):
            ends = {node: link[column].form.end() for column, node in columns if link[column].form.typed}
            if ends:
                links.append({"kind": kind, "ends": ends})
        return {
            "cluster_id": cluster_id,
            "nodes": list(nodes),
            "virtual_ips": [vip.form.end() for vip in self._virtual_ips()],
            "links": links,
            "advanced": {
                **{name: self[name].data for name in NUMBERS},
                "stale_wait_s": parsing.stale_wait(self.stale_wait.data),
                "references": fields.references(self.references.data or ""),
                **self._preference(),
            },
        }

    def _preference(self) -> dict[str, Any]:
        if not self.preferred.data:
            return {}
        return {"preferred": self.preferred.data, "preferred_delay_min": self.preferred_delay_min.data}

    def _links(self) -> tuple[FormField, ...]:
        return self.sync, self.backup, self.service

    def _virtual_ips(self) -> list[FormField]:
        return [vip for vip in (self.vip0, self.vip1) if vip.form.typed]

    def _paired(self, link: FormField) -> bool:
        """Require both ends of a link, or none."""
        mine = link.mine.form
        other = link.other.form
        if mine.typed == other.typed:
            return True
        (other if mine.typed else mine).address.errors = [_("Enter both ends, or neither.")]
        return False

    def _field(self, path: list[str]) -> Field | None:
        match path:
            case ["virtual_ips", number, *rest] if number in ("0", "1"):
                filled = [*self._virtual_ips(), self.vip0, self.vip1]
                return _part(filled[int(number)].form, rest)
            case ["links", kind, *rest] if kind in LINK_KINDS:
                column = "mine" if not rest or rest[0] in ("", "self", self.own_id) else "other"
                return _part(self[kind][column].form, rest[1:])
            case ["interfaces", *port, node]:  # a port's name may contain dots
                for row in self.interfaces:
                    if row.form.port.data == ".".join(port):
                        return row.form.mine if node in ("", self.own_id) else row.form.other
            case ["advanced", "stale_wait_s"]:
                return self.stale_wait
            case ["advanced", name, *_rest] if name in (*NUMBERS, "references", "preferred", "preferred_delay_min"):
                return self[name]
        return None


class JoinForm(ClusterForm):
    """Join the cluster of another gateway."""

    address = StringField(
        filters=[clean], validators=[required(Sentence("Enter the other gateway's address.")), parsed_by(fields.peer)]
    )
    code = StringField(filters=[clean], validators=[required(Sentence("Enter the pairing code."))])
    sync = FormField(EndForm)
    backup = FormField(EndForm)
    service = FormField(EndForm)

    def offer(self, ports: Ports) -> None:
        """Set the choices of ports."""
        for kind in LINK_KINDS:
            self[kind].form.port.offer(ports)

    def validate(self, extra_validators: Any = None) -> bool:
        valid = bool(super().validate(extra_validators))
        needed = self._require(self.sync.form, _("Enter this gateway's address on the sync link."))
        return valid and needed

    def ends(self) -> dict[str, dict[str, Any]]:
        """Return this gateway's ends by kind of link. Call it on a valid form only."""
        return {kind: self[kind].form.end() for kind in LINK_KINDS if self[kind].form.typed}

    def _field(self, path: list[str]) -> Field | None:
        match path:
            case ["address" | "code" as name]:
                return self[name]
            case ["links", kind, _node, *rest] if kind in LINK_KINDS:
                return _part(self[kind].form, rest)
            case ["ends", kind, *rest] if kind in LINK_KINDS:
                return _part(self[kind].form, rest)
        return None


class ActionForm(BaseForm):
    """A button."""


class FailoverForm(BaseForm):
    """Fail over; with ``force``, even if the cluster is not ready."""

    force = BooleanField()


class MaintenanceForm(FailoverForm):
    """Switch maintenance on for a while, or off."""

    on = HiddenField(default="1")
    duration_s = ChoiceField(
        default="3600",
        choices=[
            ("900", "15 min"),
            ("3600", "1 h"),
            ("14400", "4 h"),
            ("43200", "12 h"),
        ],
    )

    def validate_duration_s(self, field: Field) -> None:
        if field.data not in dict(field.choices):
            raise StopValidation(_("Choose one of these times."))


class ReplaceForm(BaseForm):
    """Forget the other gateway."""

    sure = BooleanField(validators=[required(Sentence("Tick this if the other gateway will not come back."))])


class TakeOverForm(BaseForm):
    """Take over although the other gateway may still serve."""

    by = StringField(
        filters=[clean],
        validators=[required(Sentence("Enter your name. It is recorded in the event log.")), Length(max=64)],
    )
    sure = BooleanField(validators=[required(Sentence("Tick this to accept the risk."))])


class LeaveForm(BaseForm):
    """Leave the cluster; with ``force``, even if the peer is unreachable."""

    force = BooleanField()


def form_data(current: Mapping[str, Any], node_id: str, revision: int) -> dict[str, Any]:
    """Return settings as data of a :class:`SettingsForm`."""
    data: dict[str, Any] = {"base_revision": str(revision), "node": node_id, **current["advanced"]}
    wait = current["advanced"].get("stale_wait_s", settings.STALE_WAIT_S[1])
    data["stale_wait"] = "never" if wait is None else str(wait)
    data["references"] = "\n".join(current["advanced"]["references"])
    data |= {f"vip{number}": vip for number, vip in enumerate(current["virtual_ips"][:2])}
    for link in current["links"]:
        columns = {("mine" if node == node_id else "other"): end for node, end in link["ends"].items()}
        data[link["kind"]] = columns
    return data


def match_ports(ports: Ports, peer_ports: Ports, beside: Mapping[str, str]) -> dict[str, str | None]:
    """Return, for each port of this gateway, the other gateway's address on its port of the same name.

    The value is None if the peer lacks the port or an address there, or if the subnet does not single one out.

    :param beside: this gateway's address in the form, by port; the default is the port's current addresses.
    """
    theirs = {port["name"]: port["addresses"] for port in peer_ports}
    found: dict[str, str | None] = {}
    for port in ports:
        candidates = _readable(theirs.get(port["name"], []))
        own = _readable([beside.get(port["name"], "")]) or _readable(port["addresses"])
        subnets = [fields.interface(address).network for address in own]
        near = [item for item in candidates if fields.interface(item).network in subnets]
        best = near or candidates
        found[port["name"]] = best[0] if len(best) == 1 else None
    return found


def _readable(items: Sequence[str]) -> list[str]:
    """Return the addresses that a settings field would take; a port may have others, such as link-local ones."""
    good = []
    for item in items:
        try:
            fields.interface(item)
        except ValueError:
            continue
        good.append(item)
    return good


def _part(form: Form, rest: Sequence[str]) -> Field:
    name = rest[0] if rest and rest[0] in form else "address"
    return form[name]
