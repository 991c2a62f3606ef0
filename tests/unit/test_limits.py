"""The figures of docs/limits.md are those of the code."""

from __future__ import annotations

from pathlib import Path

import pytest

from flask_hsmx_cluster import control, models, verbs
from flask_hsmx_cluster.agent import api as agent_api
from flask_hsmx_cluster.agent import control_server, workers
from flask_hsmx_cluster.agent.store import background_writer
from flask_hsmx_cluster.agent.store import store as store_store
from flask_hsmx_cluster.arbiter import etcd
from flask_hsmx_cluster.arbiter.config import MOST_ENDPOINTS
from flask_hsmx_cluster.decision import evidence
from flask_hsmx_cluster.files import config as files_config
from flask_hsmx_cluster.files import dry_run, state_files
from flask_hsmx_cluster.heartbeat import datagram, router_advertiser, transport
from flask_hsmx_cluster.interfaces import config as interfaces_config
from flask_hsmx_cluster.linux import packet_socket, router_advertisement
from flask_hsmx_cluster.networks import alias_import
from flask_hsmx_cluster.networks import config as networks_config
from flask_hsmx_cluster.notify import __main__ as sending
from flask_hsmx_cluster.notify import config as notify_config
from flask_hsmx_cluster.notify import delivery, message, policy, webhook
from flask_hsmx_cluster.notify import manager as notify_manager
from flask_hsmx_cluster.peer import pairing, rpc
from flask_hsmx_cluster.pppoe import config as pppoe_config
from flask_hsmx_cluster.preflight import checks, ports
from flask_hsmx_cluster.renewal import __main__ as looking
from flask_hsmx_cluster.renewal import certificate, probe
from flask_hsmx_cluster.replication import pgoutput, scope
from flask_hsmx_cluster.settings import model, parsing, revisions
from flask_hsmx_cluster.web import access, api, monitoring
from flask_hsmx_cluster.worker import LONGEST_LINE

ROWS = [line for line in (Path(__file__).parents[2] / "docs" / "limits.md").read_text().splitlines() if "|" in line]
KI, MI = 1024, 1024 * 1024


@pytest.mark.parametrize(
    ("row", "says"),
    [
        ("heartbeat datagrams", f"{datagram.LONGEST} bytes; {datagram.MAX_CAUSES} causes, "
                                f"{datagram.MAX_PORTS} ports; {transport.DATAGRAMS_PER_TURN} taken"),
        ("frames on a virtual-IP port", f"{packet_socket.FRAMES_PER_TURN} in one turn"),
        ("neighbours remembered", f"2 × {evidence.KEPT} on each port"),
        ("router solicitations", f"{router_advertisement.MESSAGES_PER_TURN} in one turn; "
                                 f"{router_advertiser.OTHERS_KEPT} other"),
        ("`/pair`, `/peer`: a message", f"{control.MAX_MESSAGE // KI} KiB"),
        ("the same, how often", f"{control_server.RATE_PER_S:.0f} a second, {control_server.BURST:.0f} at once, "
                                f"{control_server.MAX_RELAYED} at the same time"),
        ("sealed requests remembered", f"{rpc.MAX_REMEMBERED}, then"),
        ("pairing code", f"{pairing.LIFETIME_S // 60} min"),
        ("pairing by who knows", f"{pairing.MAX_SESSIONS} joiners, {pairing.MAX_REQUESTS} requests"),
        ("answer of a member", f"{etcd.MAX_ANSWER // KI} KiB; {etcd.STEP_S} s each for the connection, the handshake "
                               f"and all of the answer; {MOST_ENDPOINTS} members"),
        ("answer to a notification", f"{webhook.ANSWER_READ} bytes of a webhook's; {delivery.MAX_ANSWER} characters "
                                     f"are shown; {delivery.STEP_S:.0f} s to connect, {delivery.ANSWER_S:.0f} s for an "
                                     f"answer, {workers.SEND_TIMEOUT_S - workers.EARLIER_S:.0f} s "
                                     f"(a test: {delivery.ALL_S} s) and "
                                     f"{sending.MEMORY // MI} MiB"),
        ("certificate that", f"{certificate.MAX_NAMES} names of {certificate.MAX_CHARACTERS} characters; "
                             f"{probe.STEP_S:.0f} s for a step, {looking.ALL_S} s and {looking.MEMORY // MI} MiB"),
        ("`/health`", f"every {monitoring.FRESH_S} s"),
        ("settings revision, and offer", f"{revisions.MAX_LINEAGE} forebears"),
        ("news for people",
         f"{notify_manager.MAX_EVENTS} events, {notify_manager.MAX_TOLD} alarms, {message.LONGEST} characters "
                            f"of text, {notify_manager.MAX_TAKEN} ids"),
        ("PPPoE sessions", f" {pppoe_config.MAX_CONNECTIONS} "),
        ("its ports", f"{checks.MAX_PORTS}, {checks.MAX_ADDRESSES} addresses; {ports.MAX_SERVICES} services"),
        ("tables of its database", f"{scope.MAX_TABLES}, {scope.MAX_COLUMNS} columns"),
        ("changed files", f"{files_config.MAX_PATHS} paths of {files_config.MAX_PATH} characters"),
        ("files |",
         f"{dry_run.RESERVED_BYTES // MI} MiB of the disk stay free; more than {dry_run.MAX_DELETIONS} deletions"),
        ("answers of its databases", f"columns {pgoutput.MAX_COLUMNS}, names {pgoutput.MAX_NAME_LENGTH} bytes"),
        ("a line, either way", f"{control.MAX_LINE // MI} MiB, within {control_server.READ_TIMEOUT_S:.0f} s"),
        ("how many", f"{control_server.MAX_CONCURRENT} at once ({control_server.MAX_RELAYED} relayed, "
                     f"{control_server.MAX_PATIENT} that may wait long), {control_server.MAX_WAITING} wait; "
                     f"{control_server.MAX_SLOW} slow"),
        ("lines of the agent's own processes", f"{LONGEST_LINE // MI} MiB"),
        ("form of a page", f"{access.MAX_FORM // MI} MiB"),
        ("REST body", f"{api.MAX_BODY // KI} KiB"),
        ("pasted list", f"{alias_import.MAX_LIST // KI} Ki characters, {alias_import.MAX_LINES:,} lines of "
                        f"{alias_import.MAX_LINE} characters"),
        ("a typed address", f"{parsing.MAX_ADDRESS_LENGTH} characters, {networks_config.MAX_ALIASES} addresses"),
        ("a typed time", f"{parsing.MAX_TIME_LENGTH} characters"),
        ("events asked for", f"{agent_api.MAX_EVENTS_SIZE:,} characters"),
        ("rows of quarantine", f"{verbs.MAX_ROWS} in a page"),
        ("settings |", f"{model.MAX_SIZE // KI} KiB as JSON; {model.MAX_VIRTUAL_IPS} virtual IPs"),
        ("settings |", f"{networks_config.MAX_NETWORKS} networks, {networks_config.MAX_ALIASES} aliases "
                       f"({networks_config.MAX_ALIASES6} of IPv6), {networks_config.MAX_ROUTES} routes"),
        ("settings |",
         f"{interfaces_config.MAX_INTERFACES} interfaces with {interfaces_config.MAX_ADDRESSES} addresses, "
                       f"{notify_config.MAX_TARGETS} notification targets "
                        f"with {notify_config.MAX_RECIPIENTS} recipients"),
        ("events |",
         f"{models.MAX_EVENTS}, text of {store_store.MAX_TEXT} characters, {store_store.MAX_EVIDENCE} lines"),
        ("keys of gateways", f" {store_store.MAX_RETIRED_KEYS} "),
        ("settings revisions", f"{store_store.MAX_REVISIONS} beside"),
        ("jobs of the clerk", f" {background_writer.MAX_WAITING} "),
        ("notifications that wait", f"{policy.MAX_WAITING} of a target, {notify_manager.MAX_SENDING} are sent"),
        ("files put aside", f"{state_files.MAX_ASIDES} sets"),
    ],
)  # fmt: skip
def test_the_limits_are_those_of_the_code(row: str, says: str) -> None:
    found = [line for line in ROWS if line.startswith(f"| {row}")]
    assert any(says in line for line in found), (found, says)
