"""Sends one notification and exits. A separate process, because a server may be slow or hostile.

Reads a :class:`SendRequest` and writes a :class:`.SendResult`, each as a line of JSON.
"""

import json
import resource
import signal
import sys
from functools import partial
from typing import NotRequired, TypedDict

from ..core import logs
from ..core.i18n.sentence import Sentence, add_translation_keys, join_sentences
from ..core.settings.json_form import NotificationTargetJson
from ..core.settings.notify import Target
from ..core.values import Json, read, write
from ..errors import ClusterError, cause_of
from . import mail, syslog, webhook
from .delivery import TOTAL_TIMEOUT_S, DeliveryFailed
from .message import Message, SendResult
from .splitting import Delivery

#: The memory limit of this process, in bytes. It protects against oversized replies.
MAX_MEMORY_BYTES = 512 * 1024 * 1024
_TRANSPORTS = {"mail": mail.send, "webhook": webhook.send, "syslog": syslog.send}


class SendRequest(TypedDict):
    """The input of the process that sends a notification. ``within_s`` extends the process's total timeout."""

    target: NotificationTargetJson
    message: Json
    within_s: NotRequired[float]


def answer(request: SendRequest) -> Json:
    """Send a message and return the result."""
    delivery = Delivery(partial(_send, request))
    failure = ""
    try:
        delivery.run(Message.from_dict(request["message"]))
    except ClusterError as error:
        failure = join_sentences([error.message, error.remedy])
    except Exception as error:
        failure = Sentence("The message could not be sent: %(why)s.", why=cause_of(error))
    later = tuple(delivery.deferred_recipients)
    result: Json = write(
        SendResult(not failure, failure or delivery.answer, delivery.warning, later, tuple(delivery.sent))
    )
    return result


def _send(request: SendRequest, part: Message) -> str:
    target = read(Target, request["target"])
    return _TRANSPORTS[target.kind](target, part)


def main() -> None:
    logs.set_up()
    resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    request = json.load(sys.stdin)
    within_s = max(TOTAL_TIMEOUT_S, int(request.get("within_s", 0)))
    signal.signal(signal.SIGALRM, partial(_on_timeout, within_s))
    signal.alarm(within_s)
    result = answer(request)
    signal.alarm(0)
    print(json.dumps(add_translation_keys(result)))


def _on_timeout(within_s: int, *_: object) -> None:
    raise DeliveryFailed(
        Sentence("The server took more than %(seconds)s s.", seconds=within_s), Sentence("Check the server's log.")
    )


if __name__ == "__main__":
    main()
