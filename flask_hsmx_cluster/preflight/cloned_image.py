"""Detects identifiers that two gateways have inherited from one firmware image.

A joining gateway regenerates the cluster's own secrets (node id, database certificate and password, keys for files).
Those of the operating system are only reported.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ..errors import Finding
from ..sentence import Sentence

if TYPE_CHECKING:
    from .checks import Facts


def digest(secret: str) -> str:
    """Return the digest of a confidential machine id or key; empty for an empty one."""
    return hashlib.sha256(f"hsmx_cluster {secret}".encode()).hexdigest()[:32] if secret else ""


def check_image(own: Facts, peer: Facts) -> Iterator[Finding]:
    """Yield a warning for each identifier that should differ but does not.

    :param own: of the gateway that joins: it is the one to be changed.
    """
    if own.machine and own.machine == peer.machine:
        yield Finding("machine_id_same",
                      Sentence("%(name)s and %(peer)s have the same machine id, as they were made from one image: a "
                               "DHCP server may give both the same address.", name=own.name, peer=peer.name),
                      Sentence("On %(name)s, outside of the cluster (let it leave first): `tr -d - "
                               "</proc/sys/kernel/random/uuid >/etc/machine-id; reboot`. Then join. In the image, "
                               "/etc/machine-id should be empty: each gateway then makes one at its first boot.",
                               name=own.name),
                      blocking=False)
    if own.host_key and own.host_key == peer.host_key:
        yield Finding("host_key_same",
                      Sentence("%(name)s and %(peer)s have the same SSH host keys, as they were made from one image: "
                               "whoever has one of them can pass for the other.", name=own.name, peer=peer.name),
                      Sentence("On %(name)s: `rm /etc/ssh/ssh_host_*; ssh-keygen -A; systemctl restart ssh`. Leave "
                               "them out of the image, and make them at the first boot.", name=own.name),
                      blocking=False)
