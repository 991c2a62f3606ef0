"""The captive portal's page and its table. Only a gateway that has ``FIRMWARE_PORTAL`` loads this module."""

import contextlib
import re
import secrets
import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path

from flask import Blueprint, Flask, current_app, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy import BigInteger, DateTime, Identity, Index, String, column, func, select, update
from sqlalchemy.orm import Mapped, mapped_column

from ..portal.cluster import build_cluster_config
from ..portal.refresh import refresh
from ..portal.site import Site
from .models import SHARED, Base, Performance, PortalText, Voucher, db

blueprint = Blueprint("captive", __name__)
_SO_ORIGINAL_DST = 80
#: The key of a PostgreSQL advisory lock.
_LOGIN_LOCK = 1


class Login(Base):
    """A device's internet session, with all that a gateway needs for access, rate limit and accounting."""

    __tablename__ = "guest_login"
    __table_args__ = (Index("guest_login_open", "number", postgresql_where=column("reported") != "stop"), SHARED)

    session: Mapped[str] = mapped_column(String(16), primary_key=True, default=lambda: secrets.token_hex(8))
    #: The gate finds new logins by this number. Without the full index, a failover would have to send the last one.
    number: Mapped[int] = mapped_column(BigInteger, Identity(), index=True)
    voucher: Mapped[str] = mapped_column(String(14))
    mac: Mapped[str] = mapped_column(String(17))
    address: Mapped[str] = mapped_column(String(15))
    kbit: Mapped[int]
    started_at: Mapped[datetime] = mapped_column(DateTime(timezone=True))
    ends_at: Mapped[datetime] = mapped_column(DateTime(timezone=True))
    seconds: Mapped[int] = mapped_column(default=0)
    sent_bytes: Mapped[int] = mapped_column(BigInteger, default=0)
    received_bytes: Mapped[int] = mapped_column(BigInteger, default=0)
    reported: Mapped[str] = mapped_column(String(5), default="")  # what the RADIUS server has confirmed: start, stop


def init_app(app: Flask) -> None:
    """Give the firmware the portal; the cluster extension must come after it."""
    app.register_blueprint(blueprint)
    app.config.update(build_cluster_config(Site.read(app.config["FIRMWARE_PORTAL"])))


@blueprint.before_app_request
def _redirect_to_portal() -> ResponseReturnValue | None:
    """Redirect to the portal a request for another server that the kernel has diverted here."""
    with contextlib.suppress(KeyError, OSError):
        line = request.environ["gunicorn.socket"]
        if socket.inet_ntoa(line.getsockopt(socket.SOL_IP, _SO_ORIGINAL_DST, 16)[4:8]) != line.getsockname()[0]:
            return redirect(f"http://{_get_site().address}{url_for('captive.welcome')}")
    return None


@blueprint.route("/welcome", methods=["GET", "POST"])
def welcome() -> ResponseReturnValue:
    now = datetime.now(UTC)
    address = request.remote_addr or ""
    problem = ""
    mac = _look_up_mac(address)
    login = db.session.scalar(select(Login).filter_by(mac=mac, address=address).where(Login.ends_at > now))
    if request.method == "POST":
        problem = "" if login else _log_in(request.form.get("code", ""), mac, address, now)
        if not problem:
            refresh(_get_site().socket)
            return redirect(url_for("captive.welcome"), 303)
    text = db.session.scalar(select(PortalText).order_by(PortalText.id))
    page = render_template("firmware/welcome.html", text=text, login=login, now=now, problem=problem)
    return page, 422 if problem else 200


def _log_in(typed: str, mac: str, address: str, now: datetime) -> str:
    """Log a device in on both gateways. Return why that was refused; empty on success."""
    if not mac:
        return "Your device is not in the guest network. Connect to the hotel's Wi-Fi."
    code = "-".join(re.findall(".{1,4}", re.sub("[^A-Z0-9]", "", typed.upper())))
    voucher = db.session.scalar(select(Voucher).filter_by(code=code).with_for_update())
    if voucher is None:
        return "This code is not known. Check it, or ask at the reception."
    earlier = db.session.scalars(select(Login).filter_by(voucher=code)).all()
    ends_at = min((login.started_at for login in earlier), default=now) + timedelta(hours=voucher.hours)
    if voucher.state == "expired" or ends_at <= now:
        return "This voucher has expired. The reception has a new one for you."
    if len({login.mac for login in earlier if login.ends_at > now} - {mac}) >= voucher.devices:
        return "This voucher is in use on all its devices. The reception has another one for you."
    replaced = (Login.mac == mac) | (Login.address == address)
    db.session.execute(update(Login).where(replaced, Login.ends_at > now).values(ends_at=now))
    voucher.state = "in use"
    kbit = 1000 * db.session.get_one(Performance, 1).guest_mbit
    # Logins commit in the order of their numbers, or the gate could skip one.
    db.session.execute(select(func.pg_advisory_xact_lock(_LOGIN_LOCK)))
    db.session.add(Login(voucher=code, mac=mac, address=address, kbit=kbit, started_at=now, ends_at=ends_at))
    db.session.commit()
    return ""


def _look_up_mac(address: str) -> str:
    rows = (line.split() for line in Path("/proc/net/arp").read_text().splitlines())
    port = _get_site().port
    return next((row[3] for row in rows if row[0] == address and row[5].removeprefix("vm-") == port), "")


def _get_site() -> Site:
    return Site.read(current_app.config["FIRMWARE_PORTAL"])
