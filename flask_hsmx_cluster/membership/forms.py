"""The form with which a gateway joins a cluster."""

from typing import Any

from wtforms import Field, FormField, StringField

from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.settings.json_form import (
    LinkEndJson,
)
from ..core.settings.model import LINK_KINDS
from ..core.web.form_fields import Ports, clean, make_parser_validator, make_required_validator
from ..core.web.forms import ClusterForm
from ..settings import fields
from ..settings.forms import PortAndAddressForm


class JoinForm(ClusterForm):
    """Join the cluster of another gateway."""

    address = StringField(
        filters=[clean],
        validators=[
            make_required_validator(Sentence("Enter the other gateway's address.")),
            make_parser_validator(fields.parse_peer_address),
        ],
    )
    code = StringField(filters=[clean], validators=[make_required_validator(Sentence("Enter the pairing code."))])
    sync = FormField(PortAndAddressForm)
    backup = FormField(PortAndAddressForm)
    service = FormField(PortAndAddressForm)

    def offer(self, ports: Ports) -> None:
        """Fill the form's port menus."""
        for kind in LINK_KINDS:
            self[kind].form.port.offer(ports)

    def validate(self, extra_validators: Any = None) -> bool:
        valid = bool(super().validate(extra_validators))
        needed = self.sync.form.require(_("Enter this gateway's address on the sync link."))
        return valid and needed

    def ends(self) -> dict[str, LinkEndJson]:
        """Return this gateway's port and address for each kind of link. The form must be valid."""
        return {kind: self[kind].form.to_link_end() for kind in LINK_KINDS if self[kind].form.is_filled}

    def _find_field(self, path: list[str]) -> Field | None:
        match path:
            case ["address" | "code" as name]:
                return self[name]
            case ["links", kind, _, *rest] | ["ends", kind, *rest] if kind in LINK_KINDS:
                return self[kind].form.find_field(rest)
        return None
