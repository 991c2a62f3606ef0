"""Detects identifiers that two gateways have inherited from one firmware image.

A joining gateway regenerates the cluster's own secrets (node id, database certificate and password, keys for files).
Those of the operating system are only reported.
"""

import hashlib
from collections.abc import Iterator

from ..core.i18n.sentence import Sentence
from ..errors import Finding
from ..settings.preflight import GatewayInfo


def digest(secret: str) -> str:
    """Return the digest of a confidential machine id or key; empty for an empty one."""
    return hashlib.sha256(f"hsmx_cluster {secret}".encode()).hexdigest()[:32] if secret else ""


def warn_of_cloned_identifiers(own: GatewayInfo, peer: GatewayInfo) -> Iterator[Finding]:
    """Yield a warning for each identifier that both gateways share because one was cloned from the other.

    :param own: the joining gateway, on which the operator should make the change.
    """
    if own.machine and own.machine == peer.machine:
        yield Finding(
            "machine_id_same",
            Sentence(
                "%(name)s and %(peer)s have the same machine ID because they were made from one image. "
                "A DHCP server may give both the same address.",
                name=own.name,
                peer=peer.name,
            ),
            Sentence(
                "Let %(name)s leave the cluster if it is in one, and run there: `tr -d - "
                "</proc/sys/kernel/random/uuid >/etc/machine-id; reboot`. Then join. Leave "
                "/etc/machine-id empty in the image, so that each gateway creates its own at first "
                "boot.",
                name=own.name,
            ),
            blocking=False,
        )
    if own.host_key and own.host_key == peer.host_key:
        yield Finding(
            "host_key_same",
            Sentence(
                "%(name)s and %(peer)s have the same SSH host keys because they were made from one "
                "image. Anyone with access to one gateway can impersonate the other.",
                name=own.name,
                peer=peer.name,
            ),
            Sentence(
                "Run on %(name)s: `rm /etc/ssh/ssh_host_*; ssh-keygen -A; systemctl restart ssh`. Leave "
                "the keys out of the image, and create them at first boot.",
                name=own.name,
            ),
            blocking=False,
        )
