"""The real thing in a browser: two gateways in the lab, formed, changed and failed over by their pages alone."""

import contextlib
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from sample_app.demo.forward import Forwarder, Target, find_free_ports
from sample_app.demo.lab_page.server import LabPage
from sample_app.lab import Lab
from sample_app.machines import APP, Machines

from .admin import CLUSTER, PATIENCE_MS, SETTINGS, keep, logged_in, needs_lab, save
from .looks import VIEWS, flaws

pytestmark = needs_lab

ENDS = {"sync": "sync0", "backup": "backup0", "service": "lan0"}


@pytest.fixture
def demo() -> Iterator[SimpleNamespace]:
    """Start what the demo starts; return the addresses of its four pages."""
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(Lab(app=APP, postgres=True))
        machines = stack.enter_context(contextlib.closing(Machines(lab)))
        machines.start()
        port = find_free_ports(24480)
        hosts = {"a": "10.0.0.1", "b": "10.0.0.2", "virtual": lab.virtual_ip}
        targets = {port + at: Target(name, host) for at, (name, host) in enumerate(hosts.items(), 1)}
        forwarder = Forwarder(lab.client, targets)
        forwarder.start()
        stack.callback(forwarder.close)
        links = {name: f"http://127.0.0.1:{port + at}" for at, name in enumerate(hosts, 1)}
        stack.enter_context(contextlib.closing(LabPage(machines, links, port)))
        yield SimpleNamespace(lab=f"http://127.0.0.1:{port}", machines=machines, **links)


@pytest.fixture
def context(browser: Any) -> Iterator[Any]:
    context = browser.new_context(**VIEWS["desktop, light"])
    context.set_default_timeout(PATIENCE_MS)
    yield context
    context.close()


def test_a_pair_is_formed_changed_and_failed_over_in_the_browser(context: Any, demo: SimpleNamespace) -> None:
    errors: list[str] = []
    context.on("weberror", lambda error: errors.append(str(error.error)))
    a = logged_in(context, demo.a)
    b = logged_in(context, demo.b)
    form(a, b)
    for page in (a, b):
        page.wait_for_selector("[data-key=role]:has-text('Gateway A is active')")
        page.wait_for_selector("[data-key=role] :text('because it created the cluster')")
        page.wait_for_selector(".hsmx-ready.hsmx-ok")
        assert not flaws(page)
    for cable in ("Sync link", "Backup link", "Guest network link", "lan0 (Ethernet)"):
        a.wait_for_selector(f"tr:has(th:has-text('{cable}')) td.hsmx-ok", state="attached")  # folded away
    change(a, b)
    set_own_addresses(a, b, demo)
    virtual = context.new_page()  # signed in already: a browser's cookies do not tell ports apart
    virtual.goto(demo.virtual + CLUSTER)
    a.goto(demo.a + CLUSTER)
    fail_over(a, virtual)
    bring_to_harm(context.new_page(), a, virtual, demo)
    leave(a, b, demo)
    assert not errors


def wait_until_usable(page: Any, selector: str) -> None:
    """Wait for an element of a new page, and for that page's scripts, which miss any input that comes before them."""
    page.wait_for_selector(selector)
    page.wait_for_load_state()


def form(a: Any, b: Any) -> None:
    a.click("main >> a:text('Create a cluster')")
    wait_until_usable(a, "#vip0-address")
    assert a.input_value("#vip0-port") == "lan0", "the port of this page is proposed"
    for kind, port in ENDS.items():
        a.select_option(f"#{kind}-mine-port", port)
    a.click("summary:has-text('Advanced')")
    a.fill("#heartbeat_ms", "100")
    for address, expected in (
        ("10.0.0.0/24", "is the address of its network"),
        ("10.0.0.1/24", "Choose an unused address"),
        ("192.168.7.9/24", "allow an address outside"),
    ):
        a.fill("#vip0-address", address)
        a.click("button:text('Create the cluster')")
        wait_until_usable(a, f'#vip0-address-messages:has-text("{expected}")')
        assert a.input_value("#vip0-address") == address
        kept = [a.input_value(f"#{kind}-mine-address") for kind in ENDS]
        assert kept == ["10.99.0.1/24", "10.98.0.1/24", "10.0.0.1/24"]
        assert a.input_value("#heartbeat_ms") == "100"
    a.fill("#vip0-address", "10.0.0.100/24")
    a.click("button:text('Create the cluster')")
    code = a.inner_text(".hsmx-code")

    b.click("main >> a:text('Join a cluster')")
    wait_until_usable(b, "#address")
    b.fill("#address", "10.99.0.1")
    b.fill("#code", code)
    for kind, port in ENDS.items():
        b.select_option(f"#{kind}-port", port)
    b.click("button:text('Join the cluster')")
    wait_until_usable(b, "button:text('Replace the data and join')")
    b.go_back()
    b.wait_for_function("document.querySelector('#address')?.value === '10.99.0.1'")
    assert b.input_value("#sync-address") == "10.99.0.2/24"
    b.fill("#code", "WRONG")
    b.click("button:text('Join the cluster')")
    wait_until_usable(b, "#code-messages")
    b.fill("#code", code.lower())
    b.click("button:text('Join the cluster')")
    b.click("button:text-is('Back')")
    b.click("button:text('Join the cluster')")
    b.click("button:text('Replace the data and join')")
    b.get_by_text("This gateway has joined the cluster of Gateway A.").wait_for()
    a.wait_for_url("**" + CLUSTER)


def change(a: Any, b: Any) -> None:
    """Change a setting on one gateway; it arrives on the other, whose columns are swapped."""
    for page in (a, b):
        page.click(".hsmx-nav >> text=Settings")
    wait_until_usable(a, ".hsmx-fetch")
    a.click("summary:has-text('Advanced')")
    a.fill("#ping_pongs", "7")
    for kind in ENDS:
        a.fill(f"#{kind}-other-address", "")
    a.click(".hsmx-fetch")
    a.get_by_text("Filled in from the other gateway.").wait_for()
    theirs = ["10.99.0.2/24", "10.98.0.2/24", "10.0.0.2/24"]
    assert [a.input_value(f"#{kind}-other-address") for kind in ENDS] == theirs
    save(a)
    assert "Keep the new settings?" not in a.inner_text("body"), "a number of probes locks nobody out"
    b.reload()
    assert b.input_value("#ping_pongs") == "7"
    assert [b.input_value(f"#{kind}-mine-address") for kind in ENDS] == theirs


def set_own_addresses(a: Any, b: Any, demo: SimpleNamespace) -> None:
    """Give the other gateway one more own address, with the keyboard: fetch what it has, add to it, save."""
    a.goto(demo.a + SETTINGS)
    own = ["10.0.0.2/24", "fd00:0:0:1::2/64"]
    assert a.input_value("#interfaces-0-port") == "lan0"
    assert a.input_value("#interfaces-0-other") == ""
    a.focus("button:text('Fetch own addresses of Gateway B')")
    a.keyboard.press("Enter")
    wait_until_usable(a, "text=Filled in: lan0. Nothing is saved yet.")
    assert a.input_value("#interfaces-0-other").split() == own
    for typed, expected in (("10.0.0.1/24", "Gateway A has it on lan0"), ("10.0.0.22/16", "different subnets")):
        a.fill("#interfaces-0-other", "\n".join([*own, typed]))
        a.click("button:text-is('Save')")
        wait_until_usable(a, f"#interfaces-0-other-messages:has-text('{expected}')")
        assert a.input_value("#interfaces-0-other").split() == [*own, typed]
    a.fill("#interfaces-0-other", "\n".join([*own, "10.0.0.22/24"]))
    save(a)
    a.get_by_text("lan0: Gateway B has 10.0.0.2/24, 10.0.0.22/24, fd00:0:0:1::2/64.").wait_for()
    keep(a)
    assert demo.machines.lab.b.holds("10.0.0.22"), "read back from its kernel"
    b.goto(demo.b + "/network/settings")
    assert b.is_disabled("#addresses-lan0")
    assert "10.0.0.22/24" in b.input_value("#addresses-lan0")
    b.goto(demo.b + SETTINGS)
    assert b.input_value("#interfaces-0-mine").split() == [*own, "10.0.0.22/24"]


def fail_over(a: Any, virtual: Any) -> None:
    """Fail over with the button; the page of the virtual IP becomes the other gateway's, and back."""
    for page, name in ((a, "Gateway B"), (virtual, "Gateway A")):
        press_fail_over(page, name)
        virtual.wait_for_selector(f".served:has-text('Served by {name}')")
        a.wait_for_selector(f"[data-key=role]:has-text('{name} is active')")
        a.wait_for_selector(".hsmx-ready.hsmx-ok")


def press_fail_over(a: Any, name: str) -> None:
    done = a.get_by_text(f"{name} is active now.")
    refused = a.get_by_text("This was not done")
    wait_until_usable(a, ".hsmx-ready.hsmx-ok")  # else the data is not on both yet
    a.click("a:has-text('Fail over')")
    a.wait_for_selector(f"dialog[open]:has-text('{name} takes over 10.0.0.100')")
    a.click("dialog[open] button:has-text('Fail over')")
    assert "is active now" in done.or_(refused).first.inner_text(), a.inner_text("main")


def bring_to_harm(lab: Any, a: Any, virtual: Any, demo: SimpleNamespace) -> None:
    """Pull the sync cable, then switch the active gateway off, on the lab page."""
    lab.goto(demo.lab)
    lab.click("#sync-a text")
    a.wait_for_selector("[data-part=alarms]:has-text('No heartbeats arrive over the sync link.')")
    a.wait_for_selector("[data-part=alarms]:has-text('Check the cable')")
    a.wait_for_selector(".hsmx-primary:has-text('Reconnect the sync cable')")
    lab.wait_for_selector("#sync-a.pulled", state="attached")  # else the click pulls it again
    lab.click("#sync-a text")
    a.wait_for_selector("[data-part=alarms]:not(:has(.hsmx-alarm))", state="attached")
    a.wait_for_selector(".hsmx-ready.hsmx-ok")  # the alarm can end before Gateway B has caught up
    lab.click("#card-a >> text=Power off")
    virtual.wait_for_selector(".served:has-text('Served by Gateway B')")
    virtual.wait_for_selector("[data-part=alarms]:has-text('Gateway A is unreachable')")
    virtual.wait_for_selector("[data-key=guests] .hsmx-line-used", state="attached")  # guests have their network
    lab.click("#card-a >> text=Power on")
    virtual.wait_for_selector(".hsmx-ready.hsmx-ok")


def leave(a: Any, b: Any, demo: SimpleNamespace) -> None:
    b.goto(demo.b + CLUSTER + "events")
    events = b.inner_text("main")
    assert "Gateway A stopped answering" in events or "Gateway A's heartbeats stopped" in events, events
    deadline = time.monotonic() + PATIENCE_MS / 1000
    a.goto(demo.a + CLUSTER)
    while not (a.locator(".hsmx-ready.hsmx-ok").count() and a.locator("a:has-text('Leave')").count()):
        assert time.monotonic() < deadline, a.inner_text("body")
        a.wait_for_timeout(500)
        a.goto(demo.a + CLUSTER)
    a.click("a:has-text('Leave')")
    assert "Gateway B continues alone with 10.0.0.100" in a.inner_text("dialog[open]")
    a.click("dialog[open] button:has-text('Leave')")
    a.get_by_text("has left the cluster.").wait_for()
    a.get_by_text("This gateway is not in a cluster").wait_for()
    b.goto(demo.b + CLUSTER)
    b.wait_for_selector("[data-key=role]:has-text('Gateway B is active')")
