"""Logins at the portal: how they are made, and what a gateway's kernel has of them."""

import contextlib
import http.client
import math
import re
import time
from collections import Counter
from collections.abc import Collection
from ipaddress import IPv4Address
from urllib.parse import urlencode

from sample_app.lab import Gateway, LabError, Namespace

#: A device's MAC and address.
Device = tuple[str, str]

#: The address of the lab's client.
CLIENT = "10.0.0.50"
_TABLE = "inet firmware_portal"
_INSERT = """
INSERT INTO guest_login
    (session, voucher, mac, address, kbit, started_at, ends_at, seconds, sent_bytes, received_bytes, reported)
SELECT left(md5(address), 16), 'crowd', mac, address, 10000, now(), now() + '1 day', 0, 0, 0, 'start'
FROM unnest(%s::text[], %s::text[]) AS device (mac, address)
"""
#: A login is tried again this often, s. TCP would wait a second, which hides every shorter outage.
_RETRY_S = 0.02


def identify(namespace: Namespace, address: str) -> Device:
    return namespace.run("cat", "/sys/class/net/lan0/address").strip(), address


def insert_logins(active: Gateway, devices: Collection[Device]) -> None:
    """Log many devices in at once, past the portal's page."""
    with active.postgres_in_place().connect(user="hsmx") as connection:
        connection.execute(_INSERT, [list(column) for column in zip(*devices, strict=True)])


def log_in(device: Namespace, portal: str, voucher: str, timeout_s: float) -> float:
    """Enter a voucher at the portal until it is accepted, and return when that was; infinity if it never is."""
    deadline = time.monotonic() + timeout_s
    form = urlencode({"code": voucher})
    while (began := time.monotonic()) < deadline:
        line = http.client.HTTPConnection(portal, timeout=_RETRY_S)
        with contextlib.closing(line), contextlib.suppress(OSError, http.client.HTTPException):
            with device.entered():
                line.connect()
            line.sock.settimeout(deadline - began)
            line.request("POST", "/welcome", form, {"Content-Type": "application/x-www-form-urlencoded"})
            if line.getresponse().status == 303:
                return time.monotonic()
        time.sleep(max(0, began + _RETRY_S - time.monotonic()))
    return math.inf


def has_rules(gateway: Gateway) -> bool:
    """Return whether a kernel has the client's login. A boot loads all logins and rules in one transaction."""
    try:
        gateway.namespace.run("nft", f"get element {_TABLE} too_fast {{ {CLIENT} }}")
    except LabError:
        return False
    return True


def count_missing(gateway: Gateway, devices: Collection[Device]) -> tuple[int, int]:
    """Return how many devices a kernel does not let pass, and how many it does not limit in both directions."""
    try:
        rules = gateway.namespace.run("nft", "--stateless", f"list table {_TABLE}")
    except LabError as error:
        if "No such file" not in str(error):
            raise
        rules = ""
    permitted = set(re.findall(r"([0-9a-f:]{17}) \. ([0-9.]+)", rules))
    limits = Counter(re.findall(r"([0-9.]+) limit rate over", rules))
    # The former releases limit downloads with queues.
    queues = set(re.findall(r"class htb 1:(\w+)", gateway.namespace.run("tc", "class", "show", "dev", "lan0")))
    limited = [limits[address] + (f"{int(IPv4Address(address)) & 0xFFFF:x}" in queues) >= 2 for _, address in devices]
    return len(set(devices) - permitted), limited.count(False)
