"""The figures of docs/limits.md are those of the code."""

from __future__ import annotations

import pytest

from flask_hsmx_cluster import control, models
from flask_hsmx_cluster.arbiter import etcd
from flask_hsmx_cluster.arbiter.config import MAX_ENDPOINTS
from flask_hsmx_cluster.core.decision import evidence
from flask_hsmx_cluster.core.heartbeat import datagram, router_advertiser, transport
from flask_hsmx_cluster.core.linux import packet_socket, router_advertisement
from flask_hsmx_cluster.core.node import control_server, handlers
from flask_hsmx_cluster.core.rpc import envelope
from flask_hsmx_cluster.core.rpc.worker import LONGEST_LINE
from flask_hsmx_cluster.core.settings import interfaces as interfaces_config
from flask_hsmx_cluster.core.settings import model, revisions
from flask_hsmx_cluster.core.settings import networks as networks_config
from flask_hsmx_cluster.core.settings import notify as notify_config
from flask_hsmx_cluster.core.settings import pppoe as pppoe_config
from flask_hsmx_cluster.core.store import background_writer
from flask_hsmx_cluster.core.store import store as store_store
from flask_hsmx_cluster.core.web import access
from flask_hsmx_cluster.files import config as files_config
from flask_hsmx_cluster.files import dry_run, state_files
from flask_hsmx_cluster.firewall import peer_api as firewall_api
from flask_hsmx_cluster.membership import pairing
from flask_hsmx_cluster.network import alias_import
from flask_hsmx_cluster.network import api as network_api
from flask_hsmx_cluster.notify import __main__ as sending
from flask_hsmx_cluster.notify import delivery, message, policy, sender, webhook
from flask_hsmx_cluster.notify import manager as notify_manager
from flask_hsmx_cluster.renewal import __main__ as looking
from flask_hsmx_cluster.renewal import certificate, probe
from flask_hsmx_cluster.replication.postgres import pgoutput
from flask_hsmx_cluster.replication.quarantine import api as quarantine_api
from flask_hsmx_cluster.replication.scope import scope
from flask_hsmx_cluster.settings import parsing, peer_ports
from flask_hsmx_cluster.web import api, monitoring

from .pages import DOCS

KI = 1024
MI = 1024 * 1024


@pytest.mark.parametrize(
    ("row", "says"),
    [
        (
            "Heartbeats",
            f"{datagram.MAX_SIZE} bytes, {datagram.MAX_CAUSES} causes and {datagram.MAX_PORTS} interfaces. "
            f"The agent reads {transport.DATAGRAMS_PER_TURN} heartbeats per",
        ),
        ("ARP", f"{packet_socket.FRAMES_PER_TURN} per turn"),
        ("Neighbours", f"{evidence.MAX_NEIGHBOURS} per"),
        (
            "Router messages",
            f"{router_advertisement.MESSAGES_PER_TURN} per turn, {router_advertiser.MAX_OTHER_ROUTERS} ",
        ),
        (
            "`/pair`",
            f"{control.MAX_MESSAGE // KI} KiB, {control_server.RATE_PER_S:.0f} a second "
            f"(bursts of {control_server.BURST:.0f}), {control_server.MAX_RELAYED} at a time",
        ),
        ("Replay protection", f"{envelope.MAX_REMEMBERED} requests"),
        ("Pairing", f"{pairing.LIFETIME_S // 60} minutes, {pairing.MAX_SESSIONS} joiners, {pairing.MAX_REQUESTS} "),
        (
            "Arbiter answers",
            f"{etcd.MAX_REPLY_BYTES // KI} KiB, {etcd.STEP_TIMEOUT_S} s per step, {MAX_ENDPOINTS} members",
        ),
        (
            "Notification answers",
            f"{webhook.MAX_REPLY_BYTES} bytes read, {delivery.MAX_ANSWER} characters shown, "
            f"{delivery.SOCKET_TIMEOUT_S:.0f} s to connect, {delivery.REPLY_TIMEOUT_S:.0f} s per answer, "
            f"{sender.SEND_TIMEOUT_S - sender.TIMEOUT_MARGIN_S:.0f} s in total "
            f"(tests {delivery.TOTAL_TIMEOUT_S} s), {sending.MAX_MEMORY_BYTES // MI} MiB",
        ),
        (
            "HTTPS certificates",
            f"{certificate.MAX_NAMES} names of {certificate.MAX_CHARACTERS} characters, "
            f"{probe.SOCKET_TIMEOUT_S:.0f} s per step, {looking.TOTAL_TIMEOUT_S} s in total, "
            f"{looking.MAX_MEMORY_BYTES // MI} ",
        ),
        ("`/health`", f"every {monitoring.MAX_STATUS_AGE_S} s"),
        ("Settings revision", f"{revisions.MAX_LINEAGE} ancestors"),
        (
            "News",
            f"{notify_manager.MAX_EVENTS} events, {notify_manager.MAX_REPORTED_ALARMS} alarms, "
            f"{message.MAX_TEXT_LENGTH} characters "
            f"each, {notify_manager.MAX_RECEIVED_IDS} ids",
        ),
        ("PPPoE sessions", f" {pppoe_config.MAX_CONNECTIONS} "),
        ("Interfaces", f"{peer_ports.MAX_PORTS}, with {peer_ports.MAX_ADDRESSES} addresses"),
        ("Firewall", f"{firewall_api.MAX_SERVICES} ports"),
        ("Tables", f"{scope.MAX_TABLES}, with {scope.MAX_COLUMNS} columns"),
        ("Changed files", f"{files_config.MAX_PATHS} paths of {files_config.MAX_PATH} characters"),
        ("File copies", f"{dry_run.RESERVED_BYTES // MI} MiB of the disk stay free. More than {dry_run.MAX_DELETIONS}"),
        ("Replication stream", f"{pgoutput.MAX_COLUMNS} columns, names of {pgoutput.MAX_NAME_LENGTH} bytes"),
        (
            "Control socket line",
            f"{control.MAX_LINE // MI} MiB, sent within {control_server.READ_TIMEOUT_S:.0f} s",
        ),
        (
            "Control socket load",
            f"{control_server.MAX_CONCURRENT} requests at a time ({control_server.MAX_SLOW_REQUESTS} "
            f"slow), {control_server.MAX_WAITING} queued, {control_server.MAX_SLOW_CALLERS} slow",
        ),
        ("Worker messages", f"{LONGEST_LINE // MI} MiB"),
        ("Forms", f"{access.MAX_FORM // MI} MiB"),
        ("REST body", f"{api.MAX_BODY // KI} KiB"),
        (
            "Alias list",
            f"{network_api.MAX_LIST // KI} Ki characters, {alias_import.MAX_LINES:,} lines of "
            f"{alias_import.MAX_LINE_LENGTH} characters",
        ),
        ("Typed values", f"address {parsing.MAX_ADDRESS_LENGTH} characters, time {parsing.MAX_TIME_LENGTH} "),
        ("Events per request", f"{handlers.MAX_EVENTS_SIZE:,} characters"),
        ("Quarantine per request", f"{quarantine_api.MAX_ROWS} rows"),
        ("Settings |", f"{model.MAX_SIZE // KI} KiB, {model.MAX_VIRTUAL_IPS} virtual IPs"),
        ("Networks", f"{networks_config.MAX_NETWORKS} networks"),
        (
            "Networks",
            f"{networks_config.MAX_ALIASES} aliases ({networks_config.MAX_ALIASES6} IPv6), "
            f"{networks_config.MAX_ROUTES} routes",
        ),
        ("Own addresses", f"{interfaces_config.MAX_INTERFACES} interfaces with {interfaces_config.MAX_ADDRESSES} "),
        (
            "Notifications",
            f"{notify_config.MAX_TARGETS} targets with {notify_config.MAX_RECIPIENTS} recipients, "
            f"{policy.MAX_WAITING} queued per target, {notify_manager.MAX_SENDERS} sent",
        ),
        ("Event log", f"{models.MAX_EVENTS}, with {store_store.MAX_TEXT} characters and {store_store.MAX_EVIDENCE} "),
        ("Retired keys", f" {store_store.MAX_RETIRED_KEYS} "),
        ("Revisions", f"last {store_store.MAX_REVISIONS} "),
        ("Pending disk writes", f" {background_writer.MAX_WAITING},"),
        ("Archived files", f"{state_files.MAX_ARCHIVES} sets"),
    ],
)
def test_documented_limits_match_the_code(row: str, says: str) -> None:
    rows = [line for line in (DOCS / "limits.md").read_text().splitlines() if line.startswith(f"| {row}")]
    assert any(says in line for line in rows), (rows, says)
