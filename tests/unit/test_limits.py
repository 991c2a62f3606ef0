"""The figures of docs/limits.md are those of the code."""

from __future__ import annotations

from pathlib import Path

import pytest

from flask_hsmx_cluster import control, models
from flask_hsmx_cluster.agent import clerk, control_server, node_store, service
from flask_hsmx_cluster.agent.heartbeat import advertiser, datagram, transport
from flask_hsmx_cluster.agent.notify import collect, sender, side
from flask_hsmx_cluster.agent.peer import pairing, sealed
from flask_hsmx_cluster.agent.preflight import checks, ports
from flask_hsmx_cluster.agent.revisions import model as revisions
from flask_hsmx_cluster.agent_line import LONGEST_LINE
from flask_hsmx_cluster.arbiter import etcd
from flask_hsmx_cluster.arbiter.declare import MOST_ENDPOINTS
from flask_hsmx_cluster.decision import neighbours
from flask_hsmx_cluster.editing import alias_list, spelling, times
from flask_hsmx_cluster.files import paths, places, plan
from flask_hsmx_cluster.network import router_advertisement, wire
from flask_hsmx_cluster.notify import __main__ as sending
from flask_hsmx_cluster.notify import delivery, news, policy, webhook
from flask_hsmx_cluster.renewal import __main__ as looking
from flask_hsmx_cluster.renewal import certificate, look
from flask_hsmx_cluster.replication import pgoutput, scope
from flask_hsmx_cluster.settings import interfaces, model, networks, notify, pppoe
from flask_hsmx_cluster.web import access, api, monitor, schemas

ROWS = [line for line in (Path(__file__).parents[2] / "docs" / "limits.md").read_text().splitlines() if "|" in line]
KI, MI = 1024, 1024 * 1024


@pytest.mark.parametrize(
    ("row", "says"),
    [
        ("heartbeat datagrams", f"{datagram.LONGEST} bytes; {datagram.MOST_CAUSES} causes, "
                                f"{datagram.MOST_PORTS} ports; {transport.DATAGRAMS_PER_TURN} taken"),
        ("frames on a virtual-IP port", f"{wire.FRAMES_PER_TURN} in one turn"),
        ("neighbours remembered", f"2 × {neighbours.KEPT} on each port"),
        ("router solicitations", f"{router_advertisement.MESSAGES_PER_TURN} in one turn; "
                                 f"{advertiser.OTHERS_KEPT} other"),
        ("`/pair`, `/peer`: a message", f"{control.MAX_MESSAGE // KI} KiB"),
        ("the same, how often", f"{control_server.RATE_PER_S:.0f} a second, {control_server.BURST:.0f} at once, "
                                f"{control_server.MAX_RELAYED} at the same time"),
        ("sealed requests remembered", f"{sealed.MAX_REMEMBERED}, then"),
        ("pairing code", f"{pairing.LIFETIME_S // 60} min"),
        ("pairing by who knows", f"{pairing.MAX_SESSIONS} joiners, {pairing.MAX_REQUESTS} requests"),
        ("answer of a member", f"{etcd.ANSWER_MOST // KI} KiB; {etcd.STEP_S} s each for the connection, the handshake "
                               f"and all of the answer; {MOST_ENDPOINTS} members"),
        ("answer to a notification", f"{webhook.ANSWER_READ} bytes of a webhook's; {delivery.ANSWER_MOST} characters "
                                     f"are shown; {delivery.STEP_S:.0f} s to connect, {delivery.ANSWER_S:.0f} s for an "
                                     f"answer, {sender.MOST_S - sender.EARLIER_S:.0f} s "
                                     f"(a test: {delivery.ALL_S} s) and "
                                     f"{sending.MEMORY // MI} MiB"),
        ("certificate that", f"{certificate.MOST_NAMES} names of {certificate.MOST_CHARACTERS} characters; "
                             f"{look.STEP_S:.0f} s for a step, {looking.ALL_S} s and {looking.MEMORY // MI} MiB"),
        ("`/health`", f"every {monitor.FRESH_S} s"),
        ("settings revision, and offer", f"{revisions.MAX_LINEAGE} forebears"),
        ("news for people", f"{side.EVENTS_MOST} events, {collect.MOST_TOLD} alarms, {news.LONGEST} characters "
                            f"of text, {side.TAKEN_MOST} ids"),
        ("PPPoE sessions", f" {pppoe.MAX_CONNECTIONS} "),
        ("its ports", f"{checks.MOST_PORTS}, {checks.MOST_ADDRESSES} addresses; {ports.MOST_SERVICES} services"),
        ("tables of its database", f"{scope.MAX_TABLES}, {scope.MAX_COLUMNS} columns"),
        ("changed files", f"{paths.PATHS_MOST} paths of {paths.PATH_MOST} characters"),
        ("files |", f"{plan.ROOM_LEFT // MI} MiB of the disk stay free; more than {plan.DELETIONS_MOST} deletions"),
        ("answers of its databases", f"columns {pgoutput.MOST_COLUMNS}, names {pgoutput.MOST_NAME} bytes"),
        ("a line, either way", f"{control.MAX_LINE // MI} MiB, within {control_server.READ_TIMEOUT_S:.0f} s"),
        ("how many", f"{control_server.MAX_CONCURRENT} at once ({control_server.MAX_RELAYED} relayed, "
                     f"{control_server.MAX_PATIENT} that may wait long), {control_server.MAX_WAITING} wait; "
                     f"{control_server.MAX_SLOW} slow"),
        ("lines of the agent's own processes", f"{LONGEST_LINE // MI} MiB"),
        ("form of a page", f"{access.MAX_FORM // MI} MiB"),
        ("REST body", f"{api.MAX_BODY // KI} KiB"),
        ("pasted list", f"{alias_list.MAX_LIST // KI} Ki characters, {alias_list.MAX_LINES:,} lines of "
                        f"{alias_list.MAX_LINE} characters"),
        ("a typed address", f"{spelling.LONGEST} characters, {networks.MAX_ALIASES} addresses"),
        ("a typed time", f"{times.LONGEST} characters"),
        ("events asked for", f"{service.MAX_EVENTS_SIZE:,} characters"),
        ("rows of quarantine", f"{schemas.MOST_ROWS} in a page"),
        ("settings |", f"{model.MAX_SIZE // KI} KiB as JSON; {model.MAX_VIRTUAL_IPS} virtual IPs"),
        ("settings |", f"{networks.MAX_NETWORKS} networks, {networks.MAX_ALIASES} aliases "
                       f"({networks.MAX_ALIASES6} of IPv6), {networks.MAX_ROUTES} routes"),
        ("settings |", f"{interfaces.MAX_INTERFACES} interfaces with {interfaces.MAX_ADDRESSES} addresses, "
                       f"{notify.MAX_TARGETS} notification targets with {notify.MAX_RECIPIENTS} recipients"),
        ("events |", f"{models.MAX_EVENTS}, text of {node_store.MAX_TEXT} characters, {node_store.MAX_EVIDENCE} lines"),
        ("keys of gateways", f" {node_store.MAX_RETIRED_KEYS} "),
        ("settings revisions", f"{node_store.MAX_REVISIONS} beside"),
        ("jobs of the clerk", f" {clerk.MOST_WAITING} "),
        ("notifications that wait", f"{policy.MOST_WAITING} of a target, {side.MOST_SENDING} are sent"),
        ("files put aside", f"{places.ASIDES_MOST} sets"),
    ],
)  # fmt: skip
def test_the_limits_are_those_of_the_code(row: str, says: str) -> None:
    found = [line for line in ROWS if line.startswith(f"| {row}")]
    assert any(says in line for line in found), (found, says)
