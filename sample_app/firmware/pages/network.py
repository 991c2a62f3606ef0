"""Network settings: the ports of this gateway and its own addresses."""

import time
from collections.abc import Mapping
from pathlib import Path

from flask import current_app, flash, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from flask_wtf import FlaskForm

from .. import network
from . import blueprint

#: How long saving waits for the daemon, s.
TIMEOUT_S = 1.5


@blueprint.route("/network/settings", methods=["GET", "POST"])
def network_settings() -> ResponseReturnValue:
    form = FlaskForm()  # the form is only for the CSRF token: the fields depend on the ports
    ports = list_ports()
    requested = _load_requested_addresses()
    typed = {port.name: request.form.get(f"addresses-{port.name}", "") for port in ports}
    typed |= {name: "\n".join(addresses) for name, addresses in requested.items() if name in typed}
    problem = None
    if form.validate_on_submit():
        try:
            _save({name: tuple(text.split()) for name, text in typed.items()})
        except network.NetworkSettingsError as error:
            problem = error
        else:
            return redirect(url_for("firmware.network_settings"))
    saved, damage = _load_saved_settings()
    if request.method == "GET":
        typed = {
            port.name: "\n".join(requested.get(port.name) or _get_displayed_addresses(port, saved)) for port in ports
        }
    result = _load_daemon_result()
    return render_template(
        "firmware/network.html",
        form=form,
        ports=ports,
        typed=typed,
        problem=problem or damage,
        result=result,
        pending=saved is not None and (result is None or result.revision < saved.revision),
        reached=_get_request_address(ports),
        stated=requested,
    ), 422 if problem else 200


def _save(addresses: Mapping[str, tuple[str, ...]]) -> None:
    """Hand the addresses to the daemon. A simulation has none, and names a function in ``FIRMWARE_SET_ADDRESSES``."""
    if set_addresses := current_app.config.get("FIRMWARE_SET_ADDRESSES"):
        set_addresses(network.validate_addresses(addresses))
        flash("Saved and applied.", "good")
    else:
        _flash_daemon_result(network.save_settings(_get_state_dir(), addresses, _load_daemon_result()).revision)


def list_ports() -> list[network.Port]:
    """Return the gateway's ports. A simulation names its own reader in ``FIRMWARE_READ_PORTS``."""
    ports: list[network.Port] = current_app.config.get("FIRMWARE_READ_PORTS", network.read_ports)()
    return ports


def _get_request_address(ports: list[network.Port]) -> str:
    """Return the own address through which the browser connected; empty if it used another address."""
    host = request.host.rsplit(":", 1)[0].strip("[]")
    return host if any(address.split("/")[0] == host for port in ports for address in port.own) else ""


def _get_state_dir() -> Path:
    state: Path = current_app.config["FIRMWARE_STATE_DIR"]
    return state


def _load_daemon_result() -> network.Result | None:
    configured = current_app.config["FIRMWARE_NETWORK_RESULT"]
    return network.load_result(Path(configured) if configured else _get_state_dir() / network.RESULT_FILE)


def _load_requested_addresses() -> Mapping[str, tuple[str, ...]]:
    """Return the port addresses that the cluster settings manage. They can be changed only in those settings."""
    requested = network.load_requested(Path(current_app.config["HSMX_CLUSTER_STATE_DIR"]) / network.REQUESTED_FILE)
    return requested.ports if requested.in_cluster else {}


def _load_saved_settings() -> tuple[network.Settings | None, network.NetworkSettingsError | None]:
    try:
        return network.load_settings(_get_state_dir()), None
    except network.NetworkSettingsError as error:
        return None, error


def _get_displayed_addresses(port: network.Port, saved: network.Settings | None) -> tuple[str, ...]:
    return saved.ports.get(port.name, port.own) if saved else port.own


def _flash_daemon_result(revision: int) -> None:
    """Wait briefly for the daemon, then tell the user whether the settings were applied."""
    until = time.monotonic() + TIMEOUT_S
    while time.monotonic() < until:
        result = _load_daemon_result()
        if result and result.revision >= revision:
            if result.errors:
                flash("Saved, but not everything could be applied: " + " ".join(result.errors), "bad")
            else:
                flash("Saved and applied.", "good")
            return
        time.sleep(0.05)
    flash("Saved. The network daemon has not applied it yet; is it running?", "warn")
