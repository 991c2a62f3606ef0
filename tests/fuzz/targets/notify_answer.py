"""What a mail server or a webhook's answers to a notification."""

from itertools import repeat

from flask_hsmx_cluster.core.settings.notify import Target as Told
from flask_hsmx_cluster.notify import mail, webhook
from flask_hsmx_cluster.notify.delivery import DeliveryFailed, PartlyDelivered
from tests.unit.notify.servers import MESSAGE

from ..target import InvariantViolated, Target
from .server import Connection, patch_connections

_MAIL = Told("night", "mail", "10.0.0.7:25", "user", "password", "none", "gateway@example.com", ("night@example.com",))
_HOOK = Told("noc", "webhook", "http://10.0.0.7/", password="key")
#: Characters of what an operator is shown.
MAX_SHOWN = 1000


class FuzzTarget(Target):
    name = "notify_answer"
    longest = 16 * 1024
    words = (
        b"220 ",
        b"250 ",
        b"250-",
        b"AUTH CRAM-MD5 PLAIN LOGIN\r\n",
        b"SMTPUTF8\r\n",
        b"SIZE ",
        b"334 ",
        b"235 ",
        b"354 ",
        b"421 ",
        b"535 ",
        b"550 ",
        b"\r\n",
        b"HTTP/1.1 200 OK\r\n",
        b"Content-Length: ",
        b"Transfer-Encoding: chunked\r\n",
    )

    def seeds(self) -> list[bytes]:
        head = b"220 mail\r\n250-mail\r\n250-SIZE 1000000\r\n250 AUTH "
        sent = b"235 ok\r\n250 ok\r\n250 ok\r\n354 go on\r\n250 taken\r\n221 bye\r\n"
        return [
            head + b"PLAIN\r\n" + sent,
            head + b"LOGIN\r\n334 VXNlcg==\r\n" + sent,
            head + b"CRAM-MD5\r\n334 PDFAbWFpbD4=\r\n" + sent,
            head + b"PLAIN\r\n235 ok\r\n250 ok\r\n550 nobody\r\n250 ok\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nnews",
            b"HTTP/1.1 307 Go\r\nLocation: /\r\n\r\n",
            b"HTTP/1.1 500 No\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n",
        ]

    def take(self, data: bytes) -> bool:
        taken = False
        with patch_connections(Connection(repeat(data))):
            for send, target in ((mail.send, _MAIL), (webhook.send, _HOOK)):
                try:
                    outcome = send(target, MESSAGE)
                    taken = True
                except (DeliveryFailed, PartlyDelivered) as error:
                    outcome = f"{error.message} {error.remedy}"
                if len(outcome) > MAX_SHOWN:
                    raise InvariantViolated("an operator is shown an answer of any length")
        return taken
