"""Asks the gate to bring the kernel up to date, and waits for it. The addresses wait too, so it imports little."""

import _socket
import sys
import time

TIMEOUT_S = 5.0


def refresh(path: str) -> bool:
    """Ask the gate to load all logins into the kernel, and return whether it succeeded."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        line = _socket.socket(_socket.AF_UNIX)
        try:
            line.settimeout(TIMEOUT_S)
            line.connect(path)
            return line.recv(1) == b"1"
        except OSError:  # the gate is being started
            time.sleep(0.02)
        finally:
            line.close()
    return False


if __name__ == "__main__":
    sys.exit(0 if refresh(sys.argv[1]) else "The gate does not run, or cannot read the logins")
