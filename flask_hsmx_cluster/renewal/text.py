"""Texts about certificates and the renewal guide, for the pages and the command line."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Literal

from ..core.health.text import SIGNS, Kind, describe_role
from ..core.i18n.translate import format_time, ngettext
from ..core.i18n.translate import gettext as _
from .api import CertificateStatus, GatewayStatus, RenewalStatus, StepStatus
from .steps import Kind as RenewalKind

#: A symbol for each step state, so that colour is never the only cue.
STEP_SIGNS = {"done": "✓", "now": "▶", "next": "○"}


@dataclass(frozen=True)
class StepText:
    """The displayed texts of one renewal step.

    :param state: the step's state: ``done``, ``now`` or ``next``.
    :param state_text: the state in words.
    :param text: the instruction for the operator; empty unless this is the current step.
    :param note: what keeps the step from being done, if anything.
    """

    key: str
    state: str
    state_text: str
    title: str
    text: str
    note: str

    @property
    def sign(self) -> str:
        return STEP_SIGNS[self.state]


@dataclass(frozen=True)
class Cell:
    """One gateway's cell of a table row.

    :param kind: the cell's display style. A ``plain`` cell has no status symbol.
    """

    text: str
    kind: Kind = "plain"
    code: bool = False

    @property
    def sign(self) -> str:
        return "" if self.kind == "plain" else SIGNS[self.kind]


@dataclass(frozen=True)
class TableRow:
    """A row of the table that shows both gateways side by side."""

    label: str
    cells: tuple[Cell, ...]


def get_renewal_kind_title(kind: str) -> str:
    """Return the title of a kind of renewal."""
    return {
        "certificate": _("Renew the certificates"),
        "firmware": _("Upgrade the firmware"),
        "extension": _("Upgrade the extension"),
    }[kind]


def explain_renewal_kind(kind: str) -> str:
    """Return the explanation of a kind of renewal."""
    return {
        "certificate": _(
            "Each gateway has its own SSL certificate. Certificates are never copied to the other gateway."
        ),
        "firmware": _("One command installs it, on one gateway after the other."),
        "extension": _("Upgrades only the extension, if the firmware allows that."),
    }[kind]


def describe_progress(renewal: RenewalStatus) -> tuple[Kind, str]:
    """Return the progress of the current renewal in one sentence."""
    if renewal["finished"]:
        return "ok", {
            "certificate": _("Done: both gateways serve their new certificates."),
            "firmware": _("Done: both gateways run the new firmware."),
            "extension": _("Done: both gateways run the new extension."),
        }[_require_renewal_kind(renewal)]
    done = [gateway["name"] for gateway in renewal["gateways"] if gateway["renewed"]]
    if not done:
        return "info", _("Start with %(name)s, the passive gateway.", name=renewal["first"])
    left = next((gateway["name"] for gateway in renewal["gateways"] if not gateway["renewed"]), "")
    return "info", _("%(done)s is done, %(left)s is next. You can continue on another day.", done=done[0], left=left)


def _require_renewal_kind(renewal: RenewalStatus) -> RenewalKind:
    assert renewal["kind"] is not None, "no renewal is under way"
    return renewal["kind"]


def describe_renewal_start(renewal: RenewalStatus) -> str:
    """Return when and where the renewal began."""
    return _("Started on %(name)s: %(time)s.", name=renewal["by"], time=format_time(renewal["began_at"]))


def describe_steps(renewal: RenewalStatus) -> list[StepText]:
    return [_describe_step(renewal, step) for step in renewal["steps"]]


def _describe_step(renewal: RenewalStatus, step: StepStatus) -> StepText:
    kind = _require_renewal_kind(renewal)
    key = step["key"]
    state = step["state"]
    other = next((gateway["name"] for gateway in renewal["gateways"] if gateway["node"] != step["node"]), "")
    title, text = _describe_step_instruction(kind, key, step["name"], other)
    state_text = {"done": _("done"), "now": _("now"), "next": _("later")}[state]
    return StepText(key, state, state_text, title, text if state == "now" else "", _describe_obstacle(renewal, step))


def _describe_step_instruction(kind: str, key: str, name: str, other: str) -> tuple[str, str]:
    """Return title and text of a step."""
    if key == "reboot":
        return _("Reboot %(name)s", name=name), _(
            "%(other)s serves the guests meanwhile. If it fails while %(name)s "
            "reboots, guests are offline, so choose a quiet time.",
            other=other,
            name=name,
        )
    if key == "failover":
        return _("Fail over to %(name)s", name=name), _(
            "%(name)s takes over the virtual IPs, and %(other)s becomes passive. Guests notice at most a brief pause.",
            name=name,
            other=other,
        )
    install = {
        "certificate": (
            _("Install the new certificate on %(name)s", name=name),
            _("Use the certificate page of %(name)s. Each gateway has its own.", name=name),
        ),
        "firmware": (
            _("Install the new firmware on %(name)s", name=name),
            _(
                "Run this as root on %(name)s, with your own installer, and do what its last line says: `%(command)s`. "
                "Leave out --migrate if the firmware never has migrations.",
                name=name,
                command="hsmx-cluster upgrade --migrate 'flask db upgrade' -- pip install WHEEL",
            ),
        ),
        "extension": (
            _("Install the new extension on %(name)s", name=name),
            _(
                "Run this as root on %(name)s, with the new wheel, and do what its last line says: `%(command)s`.",
                name=name,
                command="hsmx-cluster upgrade -- pip install WHEEL",
            ),
        ),
    }
    confirm = {
        "certificate": (
            _("%(name)s serves the new certificate", name=name),
            _(
                "The certificate is read from the HTTPS port of %(name)s every few seconds. Wait until this step is "
                "marked as done.",
                name=name,
            ),
        ),
        "firmware": (_("%(name)s runs the new firmware", name=name), _("Wait until this step is marked as done.")),
        "extension": (_("%(name)s runs the new version", name=name), _("Wait until this step is marked as done.")),
    }
    return (install if key == "install" else confirm)[kind]


def _describe_obstacle(renewal: RenewalStatus, step: StepStatus) -> str:
    name = step["name"]
    if step["note"] == "same":
        if renewal["kind"] == "certificate":
            return _(
                "%(name)s was rebooted but still serves the old certificate. Install the new one, then reboot.",
                name=name,
            )
        return _("%(name)s was rebooted but still runs the old version. Install the new one.", name=name)
    if step["note"] == "unseen":
        why = next(
            (gateway.get("problem", "") for gateway in renewal["gateways"] if gateway["node"] == step["node"]), ""
        )
        return _(
            "%(name)s serves no certificate: %(why)s. Check its web server, and that the certificate matches its key.",
            name=name,
            why=why,
        )
    return {
        "": "",
        "expired": _("%(name)s serves an expired certificate. Install a valid one, then reboot.", name=name),
        "not_yet": _(
            "%(name)s serves a certificate that is not valid yet. Check its clock, or install another "
            "certificate and reboot.",
            name=name,
        ),
    }[step["note"]]


def compare_gateways(renewal: RenewalStatus) -> Iterator[TableRow]:
    """Yield the rows of the table that compares both gateways."""
    gateways = renewal["gateways"]

    def build_table_row(label: str, cell: Callable[[GatewayStatus], Cell]) -> TableRow:
        return TableRow(label, tuple(cell(gateway) if gateway["known"] else Cell(_("unknown")) for gateway in gateways))

    def certificate_row(label: str, show: Callable[[CertificateStatus], str], code: bool = False) -> TableRow:
        return build_table_row(
            label,
            lambda gateway: Cell(show(gateway["certificate"]), code=code) if gateway["certificate"] else Cell("–"),
        )

    yield build_table_row(_("Role"), _describe_role)
    if renewal["kind"] in (None, "certificate"):
        yield build_table_row(_("Certificate"), _describe_validity)
        yield certificate_row(_("Valid until"), lambda certificate: format_time(certificate["not_after"]))
        yield certificate_row(_("Host names"), lambda certificate: ", ".join(certificate["names"]))
        yield certificate_row(_("Issued by"), lambda certificate: certificate["issuer"])
        yield certificate_row(
            _("Fingerprint (SHA-256)"), lambda certificate: format_fingerprint(certificate["fingerprint"]), code=True
        )
        if renewal["kind"] is not None:
            yield TableRow(_("Previous fingerprint"), tuple(map(_describe_previous_fingerprint, gateways)))
    if renewal["kind"] != "certificate":
        yield build_table_row(_("Firmware"), lambda gateway: _describe_version(gateway, "firmware"))
        yield build_table_row(_("Extension"), lambda gateway: _describe_version(gateway, "version"))
        yield build_table_row(_("Protocol"), lambda gateway: Cell(str(gateway["protocol"])))


def _describe_role(gateway: GatewayStatus) -> Cell:
    if gateway.get("is_away"):
        return Cell(describe_role("unknown"), "warn")
    return Cell(describe_role(gateway["role"]) if gateway["role"] != "unknown" else "–")


def _describe_previous_fingerprint(gateway: GatewayStatus) -> Cell:
    fingerprint = gateway["before"]["fingerprint"] if gateway["before"] else ""
    return Cell(format_fingerprint(fingerprint), code=True) if fingerprint else Cell("–")


def _describe_version(gateway: GatewayStatus, key: Literal["firmware", "version"]) -> Cell:
    before = gateway["before"][key] if gateway["before"] else gateway[key]
    if before == gateway[key]:
        return Cell(gateway[key])
    return Cell(_("%(now)s (previously %(before)s)", now=gateway[key], before=before), "ok")


def _describe_validity(gateway: GatewayStatus) -> Cell:
    certificate = gateway["certificate"]
    if gateway.get("is_away"):
        return Cell(_("cannot be checked now; the details are from its last report"), "warn")
    if not gateway["https"]:
        return Cell(_("not checked: HSMX_CLUSTER_HTTPS is not set on this gateway"), "warn")
    if certificate is None:
        return Cell(_(gateway["problem"]) or _("not checked yet"), "warn" if gateway["problem"] else "info")
    if certificate["validity"] == "expired":
        return Cell(_("expired"), "bad")
    if certificate["validity"] == "not_yet":
        return Cell(_("not valid yet"), "bad")
    left = ngettext("%(n)s day left", "%(n)s days left", certificate["days_left"])
    kinds: dict[str | None, Kind] = {"critical": "bad", "warning": "warn", None: "ok"}
    return Cell(left, kinds[certificate["severity"]])


def format_fingerprint(fingerprint: str) -> str:
    """Return a fingerprint as browsers show it."""
    return ":".join(fingerprint[at : at + 2] for at in range(0, len(fingerprint), 2)).upper()


def describe_protocol_compatibility(renewal: RenewalStatus) -> str:
    """Describe the protocol used between different versions; empty if the versions are equal or unknown."""
    known = [gateway["protocol"] for gateway in renewal["gateways"] if gateway["known"]]
    if renewal["kind"] == "certificate" or len(set(known)) < 2:
        return ""
    return _(
        "The gateways use protocol %(n)s for now. The features of protocol %(m)s are available once both are upgraded.",
        n=min(known),
        m=max(known),
    )


def summarize(renewal: RenewalStatus) -> str:
    """Return a one-line summary of the renewal for other pages; empty if no renewal is in progress."""
    if renewal["kind"] is None:
        return ""
    now = next((step.title for step in describe_steps(renewal) if step.state == "now"), describe_progress(renewal)[1])
    return f"{get_renewal_kind_title(renewal['kind'])}: {now}"
