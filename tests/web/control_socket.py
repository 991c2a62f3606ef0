"""A control socket for an agent in the test's own process."""

import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from flask_hsmx_cluster.core.node.control_server import MAX_WAITING


@contextlib.contextmanager
def listen(path: Path, answer: Callable[[bytes], bytes]) -> Iterator[None]:
    """Answer each line on a socket until the block ends."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            self.wfile.write(answer(self.rfile.readline()))

    class Server(socketserver.ThreadingUnixStreamServer):
        daemon_threads = True
        request_queue_size = MAX_WAITING

    def serve() -> None:
        while not stopped.is_set():
            server.handle_request()

    stopped = threading.Event()
    with Server(str(path), Handler) as server:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            server.socket.shutdown(socket.SHUT_RDWR)  # wakes the thread at once
            thread.join()
            path.unlink(missing_ok=True)
