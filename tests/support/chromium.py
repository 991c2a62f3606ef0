"""Starts Chromium with access to loopback only. It calls out by itself."""

import contextlib
import shutil
import socket
from collections.abc import Iterator
from typing import Any

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")


@contextlib.contextmanager
def chromium(*arguments: str) -> Iterator[Any]:
    """Yield a browser whose proxy refuses all connections, so that it can reach only loopback."""
    from playwright.sync_api import sync_playwright

    with socket.socket() as dead_end, sync_playwright() as runner:
        dead_end.bind(("127.0.0.1", 0))  # the socket never listens, so each connection is refused
        confined = [
            f"--proxy-server=127.0.0.1:{dead_end.getsockname()[1]}",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
            "--disable-background-networking",
            "--disable-quic",
        ]
        browser = runner.chromium.launch(
            executable_path=CHROMIUM, args=["--no-sandbox", "--disable-gpu", *confined, *arguments]
        )
        try:
            yield browser
        finally:
            browser.close()
