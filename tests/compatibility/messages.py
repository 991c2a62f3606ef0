"""Reads recorded messages with the declarations of whichever version is imported.

``python -m tests.compatibility.messages`` does so in a release's tree. It takes a JSON list of messages, and prints
those that the release refuses.
"""

import json
import sys
from typing import Any

from flask_hsmx_cluster.core import values
from flask_hsmx_cluster.core.rpc.request import ControlRequest, PeerRequest, WorkerRequest
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.version import __version__
from tests.support.declarations import list_request_classes

CHANNELS = {"control": ControlRequest, "peer": PeerRequest}
Message = dict[str, Any]


def get_name(message: Message) -> str:
    return f"{message['channel']} {message['verb']}"


def find_declaration(message: Message) -> Any:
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


def write_back(message: Message) -> Message:
    """Read a message by its declaration, and return it as this version writes it."""
    request = find_declaration(message).from_json(message["arguments"])
    reply = values.write(request.read_reply(message["reply"])) or {} if message["channel"] == "peer" else None
    return {**message, "arguments": request.to_json(), "reply": reply}


if __name__ == "__main__":
    for received in json.load(sys.stdin):
        try:
            write_back(received)
        except (RequestRefused, ValueError) as error:
            print(f"{__version__} refuses {get_name(received)}: {error}")
