"""Two gateways that were made from one firmware image: what of it must not be the same on both.

What is the cluster's own (node ids, the database's certificate and password, keys for files) each gateway makes anew by
itself when it joins. The rest is the system's, and is named.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ..errors import Finding

if TYPE_CHECKING:
    from .checks import Facts


def digest(secret: str) -> str:
    """Return what stands for a machine id, which is nobody's business, or a key; "" if there is none."""
    return hashlib.sha256(f"hsmx_cluster {secret}".encode()).hexdigest()[:32] if secret else ""


def check_image(own: Facts, peer: Facts) -> Iterator[Finding]:
    """Yield what both systems have from one image and should have of their own.

    :param own: of the gateway that joins: it is the one to be changed.
    """
    if own.machine and own.machine == peer.machine:
        yield Finding(
            "machine_id_same",
            f"{own.name} and {peer.name} have the same machine id, as they were made from one image: a DHCP server may "
            "give both the same address.",
            f"On {own.name}, outside of the cluster (let it leave first): `tr -d - </proc/sys/kernel/random/uuid "
            ">/etc/machine-id; reboot`. Then join. In the image, /etc/machine-id should be empty: each gateway then "
            "makes one at its first boot.",
            blocking=False,
        )
    if own.host_key and own.host_key == peer.host_key:
        yield Finding(
            "host_key_same",
            f"{own.name} and {peer.name} have the same SSH host keys, as they were made from one image: whoever has "
            "one of them can pass for the other.",
            f"On {own.name}: `rm /etc/ssh/ssh_host_*; ssh-keygen -A; systemctl restart ssh`. Leave them out of the "
            "image, and make them at the first boot.",
            blocking=False,
        )
