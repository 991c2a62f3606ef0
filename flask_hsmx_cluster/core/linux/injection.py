"""Hands a frame to the kernel as if it had arrived on a port, so that it meets every rule that a guest's frame does.

The frame is sent on the loopback device, where a traffic control filter redirects it to the port's ingress (tc-mirred).
The filter exists only while the frame is sent. The empty ``clsact`` queue that carried it stays.
"""

import errno
import socket
import struct
from functools import lru_cache

from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL
from pyroute2.netlink.rtnl import RTM_DELTFILTER, RTM_NEWQDISC, RTM_NEWTFILTER, TC_H_CLSACT

from ...errors import NetworkError, cause_of_errno
from ..i18n.sentence import Sentence
from .netlink import RequestSocket, pack_attribute, pack_request
from .packet_socket import FrameSender
from .packets import ETH_ALL

# pyroute2's u32 filter cannot match the Ethernet header, which has negative offsets. So these are packed here.
# From linux/rtnetlink.h, linux/pkt_sched.h, linux/pkt_cls.h and linux/tc_act/tc_mirred.h.
_TCA_KIND = 1
_TCA_OPTIONS = 2
_TCA_U32_SEL = 5
_TCA_U32_ACT = 7
_TC_U32_TERMINAL = 1
_TCA_MIRRED_PARMS = 2
_TCA_INGRESS_REDIR = 3
_TC_ACT_STOLEN = 4
_CLSACT_HANDLE = 0xFFFF0000
_EGRESS = 0xFFFFFFF3
_TC_MESSAGE = struct.Struct("=4xiIII")
_LOOPBACK_INDEX = 1
#: Identifies our filter (``tc filter show dev lo egress``).
_PRIORITY = 72
_FILTER = _TC_MESSAGE.pack(_LOOPBACK_INDEX, 0, _EGRESS, _PRIORITY << 16 | socket.htons(ETH_ALL))
_QUEUE = _TC_MESSAGE.pack(_LOOPBACK_INDEX, _CLSACT_HANDLE, TC_H_CLSACT, 0) + pack_attribute(_TCA_KIND, b"clsact\0")


class CannotInject(NetworkError):
    """The kernel lacks a part of traffic control."""


class Injector:
    """Injects frames into a device's receive path with traffic control. Not thread-safe.

    :raises NetworkError: CAP_NET_RAW is missing.
    """

    def __init__(self, requests: RequestSocket) -> None:
        self._requests = requests
        self._sender = FrameSender()
        self._add_queue = pack_request(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, _QUEUE)
        self._delete_filter = pack_request(RTM_DELTFILTER, 0, _FILTER)
        self._prepared = False

    def close(self) -> None:
        self._sender.close()

    def inject(self, device: int, frames: list[bytes]) -> None:
        """Let frames with the same source MAC arrive on a device, which must have a carrier.

        :raises CannotInject: the kernel refused.
        """
        add_filter = _build_redirect_filter(device, frames[0][6:12])
        if not self._prepared or self._requests.attempt([add_filter]):
            # Somebody may have removed the queue, and a killed agent may have left its filter.
            refusals = self._requests.attempt([self._add_queue, self._delete_filter, add_filter])
            if number := refusals.get(2):
                cause = number if refusals.get(0, errno.EEXIST) == errno.EEXIST else refusals[0]
                raise CannotInject(
                    Sentence("The kernel refuses the filter for test packets: %(why)s.", why=cause_of_errno(cause)),
                    Sentence("Load the kernel modules sch_ingress, cls_u32 and act_mirred."),
                )
            self._prepared = True
        for frame in frames:
            self._sender.send("lo", frame)
        self._requests.attempt([self._delete_filter])


@lru_cache(maxsize=32)
def _build_redirect_filter(device: int, source_mac: bytes) -> bytearray:
    """Return the message that adds the filter. The loopback device's own frames have no MAC, so they never match."""
    key = struct.Struct("=4s4si4x")  # mask, value, offset from the network header
    keys = key.pack(b"\xff" * 4, source_mac[:4], -8) + key.pack(b"\xff" * 2, source_mac[4:], -4)
    selector = struct.pack("=BxB13x", _TC_U32_TERMINAL, 2) + keys
    parameters = struct.pack("=8xi8xiI", _TC_ACT_STOLEN, _TCA_INGRESS_REDIR, device)
    action = pack_attribute(_TCA_KIND, b"mirred\0") + pack_attribute(
        _TCA_OPTIONS, pack_attribute(_TCA_MIRRED_PARMS, parameters)
    )
    options = pack_attribute(_TCA_U32_SEL, selector) + pack_attribute(_TCA_U32_ACT, pack_attribute(1, action))
    body = _FILTER + pack_attribute(_TCA_KIND, b"u32\0") + pack_attribute(_TCA_OPTIONS, options)
    return pack_request(RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_EXCL, body)
