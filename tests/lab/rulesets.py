"""The rules and connections of a gateway that translates its guests' addresses."""

from collections.abc import Iterator
from contextlib import contextmanager

from sample_app.lab.namespace import Namespace

ROUTERS = {4: "203.0.113.1", 6: "2001:db8:113::1"}
WAN_ADDRESSES = {4: "203.0.113.2/24", 6: "2001:db8:113::2/64"}
SHARED_ADDRESSES = {4: "10.5.0.1/16", 6: "fd00:5::1/64"}
NAT = """flush ruleset
table inet firmware { chain out { type nat hook postrouting priority srcnat; oifname "wan0" masquerade; }; }"""


def rule(hook: str, text: str, kind: str = "filter", priority: int = -300) -> tuple[str, str]:
    family = "netdev" if "device" in hook else "inet"
    chain = f"chain test {{ type {kind} hook {hook} priority {priority}; {text}; }}"
    return f"nft 'table {family} test {{ {chain}; }}'", f"nft delete table {family} test"


def entry(text: str) -> tuple[str, str]:
    return f"ip {text.format('add')}", f"ip {text.format('del')}"


@contextmanager
def changed(namespace: Namespace, commands: tuple[str, str]) -> Iterator[None]:
    namespace.run("sh", "-c", commands[0])
    try:
        yield
    finally:
        namespace.run("sh", "-c", commands[1])
