"""The way to the package registries: listens in a site's network, connects from this machine's.

Debian's packages stay in a directory, since they never change under their name: a second machine has them at once.
"""

import http.client
import re
import selectors
import shutil
import socket
import sys
import tempfile
import urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from pyroute2 import netns

HOST = re.compile(r"[a-z0-9-]+(\.[a-z0-9-]+)*\.[a-z]+")  # a name: no address, and so nothing of this machine's own


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    packages: Path

    def do_CONNECT(self) -> None:
        host, _, port = self.path.rpartition(":")
        if not HOST.fullmatch(host) or port != "443":
            return self.send_error(403)
        with socket.create_connection((host, 443), 30) as upstream:
            self.send_response(200)
            self.end_headers()
            self.close_connection = True
            other = {self.connection: upstream, upstream: self.connection}
            with selectors.DefaultSelector() as selector:
                for end in other:
                    selector.register(end, selectors.EVENT_READ)
                while True:
                    for key, _ in selector.select():
                        data = key.fileobj.recv(1 << 16)
                        if not data:
                            return None
                        other[key.fileobj].sendall(data)

    def do_GET(self) -> None:
        url = urllib.parse.urlsplit(self.path)
        if url.scheme != "http" or not HOST.fullmatch(url.netloc):
            return self.send_error(403)
        kept = self.packages / Path(urllib.parse.unquote(url.path)).name
        if kept.suffix == ".deb" and kept.exists():
            self.send_response(200)
            self.send_header("Content-Length", str(kept.stat().st_size))
            self.end_headers()
            with kept.open("rb") as file:
                shutil.copyfileobj(file, self.wfile)
            return None
        upstream = http.client.HTTPConnection(url.netloc, timeout=180)
        headers = {
            name: value for name, value in self.headers.items() if not name.lower().startswith(("proxy-", "connection"))
        }
        upstream.request("GET", urllib.parse.urlunsplit(("", "", url.path, url.query, "")), headers=headers)
        answer = upstream.getresponse()
        self.send_response(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in ("transfer-encoding", "connection", "date", "server"):
                self.send_header(name, value)
        if answer.length is None and answer.status != 304:
            self.send_header("Connection", "close")
        self.end_headers()
        if kept.suffix != ".deb" or answer.status != 200:
            shutil.copyfileobj(answer, self.wfile)
            return None
        with tempfile.NamedTemporaryFile(dir=self.packages, prefix=".", delete=False) as file:
            while data := answer.read(1 << 16):
                file.write(data)
                self.wfile.write(data)
        if Path(file.name).stat().st_size == int(answer.getheader("Content-Length") or -1):
            Path(file.name).rename(kept)
        else:
            Path(file.name).unlink()
        return None


def main(namespace: str, address: str, port: str, packages: str) -> None:
    Handler.packages = Path(packages)
    Handler.packages.mkdir(parents=True, exist_ok=True)
    netns.pushns(namespace)
    server = ThreadingHTTPServer((address, int(port)), Handler)
    netns.popns()  # a socket stays in the namespace that it was made in
    server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
