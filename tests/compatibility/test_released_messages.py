"""The messages that released versions exchanged in the lab fit today's declarations, and are written back alike.

``python -m tests.compatibility.recorder`` has recorded them.
"""

import json

import pytest

from flask_hsmx_cluster.core import values
from flask_hsmx_cluster.core.rpc.request import ControlRequest, PeerRequest, WorkerRequest
from tests.compatibility.releases import MESSAGES, get_version, list_files
from tests.support.declarations import list_request_classes

#: The sender adds this key to a rehearsal's logbook, and the receiver turns it into translatable texts.
TRANSLATION_KEYS = "sentences"
CHANNELS = {"control": ControlRequest, "peer": PeerRequest}
#: Only version 0.7.0 offers single files after the fetch. These fields are accepted, and ignored.
IGNORED = {"files_state": {"late"}, "pull": {"late_since_ns"}, "late": {"versions", "fetches", "search_since_ns"}}


def read_recorded_messages():
    for path in list_files(MESSAGES):
        for line in path.read_text().splitlines():
            message = json.loads(line)
            yield pytest.param(message, id=f"{get_version(path)} {message['channel']} {message['verb']}")


def find_declaration(message):
    """A worker's channel is named for its feature. Several workers know a request of the same name."""
    channel = message["channel"]
    candidates = {
        declaration.__module__.split(".")[1]: declaration
        for declaration in list_request_classes(CHANNELS.get(channel, WorkerRequest))
        if declaration.wire_name == message["verb"]
    }
    if len(candidates) == 1:
        return candidates.popitem()[1]
    return candidates.get(channel) or candidates["core"]


def contains(written, recorded):
    """Return whether JSON data has all that was recorded. A dataclass also writes the fields that are newer."""
    if isinstance(recorded, dict):
        return all(
            key in written and contains(written[key], value)
            for key, value in recorded.items()
            if key != TRANSLATION_KEYS
        )
    if isinstance(recorded, list):
        return len(written) == len(recorded) and all(map(contains, written, recorded))
    return written == recorded


def select_used_fields(message, part):
    return {key: value for key, value in message[part].items() if key not in IGNORED.get(message["verb"], ())}


@pytest.mark.parametrize("message", list(read_recorded_messages()))
def test_message_of_a_released_version_round_trips_unchanged(message):
    request = find_declaration(message).from_json(message["arguments"])
    arguments = select_used_fields(message, "arguments")
    assert contains(request.to_json(), arguments)
    assert request.to_json().keys() == arguments.keys()
    if message["channel"] == "peer":
        assert contains(values.write(request.read_reply(message["reply"])) or {}, select_used_fields(message, "reply"))
