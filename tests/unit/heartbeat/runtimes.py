"""A heartbeat runtime without sockets."""

import struct
from types import SimpleNamespace
from typing import Any

from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Path, Plan, Start, Timing
from flask_hsmx_cluster.core.heartbeat.announcements import Announcer
from flask_hsmx_cluster.core.heartbeat.runtime import NodeRuntime, WatchedPort
from flask_hsmx_cluster.core.heartbeat.worker_clients import DatabaseClient, ServicesClient
from flask_hsmx_cluster.core.quiet_period import QuietPeriod

MAC = b"\2\0\0\0\0\1"
PEER_MAC = b"\2\0\0\0\0\2"


def core_at(now: float) -> Core:
    return Core(
        Plan(
            node="a" * 32,
            peer="b" * 32,
            peer_name="gw-b",
            paths=(Path("sync", "sync", "sync0", True),),
            ports=("lan0",),
            addresses=("10.0.0.100",),
            timing=Timing(),
            peer_macs=(PEER_MAC,),
        ),
        Start(hold_s=1.0),
        now,
    )


def runtime_of(core: Core, references: frozenset[str] = frozenset()) -> NodeRuntime:
    anything: Any = SimpleNamespace(
        quiet_period=QuietPeriod(),
        send=lambda *frame: True,
        hold=lambda: None,
        renew=lambda: None,
        resize=lambda lease_s: None,
        keys=frozenset(),
        refused={},
        release=lambda: None,
        record=lambda *arguments: None,
        submit=lambda job: None,
        submit_with_retry=lambda *arguments: None,
        reserved=0,
        addresses=[],
        encode=lambda *arguments: b"",
        remember=lambda term: None,
        forget=lambda: None,
        settings=SimpleNamespace(cluster_id="cluster", virtual_ips=()),
    )
    lan = WatchedPort("lan0", MAC, anything, frozenset({"10.0.0.100"}))
    return NodeRuntime(
        membership=anything,
        core=core,
        codec=anything,
        requests=anything,
        writer=anything,
        term_memory=anything,
        lease=anything,
        udp={},
        ethernet={},
        watched={"lan0": lan},
        link_index={"lan0": 2},
        references=references,
        on_handover_ended=lambda result: None,
        database=DatabaseClient(None),
        services=ServicesClient(None, anything.record),
        announcer=Announcer(anything),
        watch_added_addresses=lambda on: None,
    )


def make_link_message(index: int, flags: int, family: int = 0) -> memoryview:
    return memoryview(struct.pack("=BxHiII", family, 1, index, flags, 0))
