"""Servers on loopback that receive notifications, and what is sent to them."""

import socketserver
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.notify.message import Message, Notice

AT = "2030-01-02T03:04:05.000+00:00"
DEAD = Notice(
    "raised", "peer@a", "peer", "gateway-a", "critical", "gateway-b is not heard. Äh.", "Check it.", AT, id="n1"
)
DISK = Notice("over", "disk@a", "disk", "gateway-a", "warning", "The disk is nearly full.", at=AT, id="n2")
MESSAGE = Message("gateway-a", "c" * 32, AT, (DEAD, DISK))
MAIL = Target("night", "mail", "", sender="gateway@example.com", recipients=("night@example.com", "x@example.com"))
HOOK = Target("noc", "webhook", "", password="key")


@contextmanager
def run_server(server: socketserver.BaseServer) -> Iterator[int]:
    thread = threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True)
    thread.start()
    try:
        yield server.server_address[1]  # type: ignore[index, misc, return-value]
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True

    def handle_error(self, *_: Any) -> None:
        """Ignore errors: several tests disconnect the client on purpose."""


@dataclass
class FakeMailServer:
    """A fake mail server with configurable replies, which records what it receives."""

    tls: ssl.SSLContext | None = None
    starttls: bool = True
    password: bool = True
    answers: dict[str, str] = field(default_factory=dict)
    mails: list[bytes] = field(default_factory=list)
    words: list[str] = field(default_factory=list)

    def handler(self) -> type[socketserver.StreamRequestHandler]:
        box = self

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                try:
                    box._serve_smtp_session(self)
                finally:
                    self.connection.close()

        return Handler

    def _serve_smtp_session(self, handler: socketserver.StreamRequestHandler) -> None:
        files = [handler.rfile, handler.wfile]

        def reply_with(text: str) -> None:
            files[1].write(f"{text}\r\n".encode())  # type: ignore[attr-defined]

        secure: ssl.SSLSocket | None = None
        reply_with("220 mail")
        while line := files[0].readline(2000).decode(errors="replace").strip():
            verb = line.split(" ")[0].upper()
            self.words.append(line)
            answers = {command.upper(): answer for command, answer in self.answers.items()}  # SMTP ignores case.
            if line.upper() in answers:
                reply_with(answers[line.upper()])
            elif verb in answers:
                reply_with(answers[verb])
            elif verb == "EHLO":
                offers = ["mail"] + (["STARTTLS"] if self.starttls and not secure else []) + ["AUTH PLAIN", "HELP"]
                reply_with("\r\n".join(f"250{' ' if offer == 'HELP' else '-'}{offer}" for offer in offers))
            elif verb == "STARTTLS" and self.tls:
                reply_with("220 go on")
                secure = self.tls.wrap_socket(handler.connection, server_side=True)
                handler.connection = handler.request = secure
                files[:] = [secure.makefile("rb"), secure.makefile("wb", 0)]
            elif verb == "AUTH":
                reply_with("235 ok" if self.password else "535 who are you")
            elif verb == "DATA":
                reply_with("354 go on")
                content = b""
                while (part := files[0].readline()) != b".\r\n":
                    content += part
                self.mails.append(content)
                if (last := self.answers.get(".", "250 queued as 7")) == "hang up":
                    return
                if last:
                    reply_with(last)
            elif verb == "QUIT":
                reply_with("221 bye")
                return
            else:
                reply_with("250 ok")


@contextmanager
def run_mail_server(box: FakeMailServer, **changes: Any) -> Iterator[Target]:
    with run_server(_Server(("127.0.0.1", 0), box.handler())) as port:
        yield replace(MAIL, address=f"127.0.0.1:{port}", **changes)
