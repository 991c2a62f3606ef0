"""A rehearsal, clicked through in a browser that is connected to the virtual IP while it moves."""

import contextlib
import time
from collections.abc import Iterator
from typing import Any

import pytest

from sample_app.demo.forward import Forwarder, Target, find_free_ports

from ..lab.hotel import hotel, needs_postgres
from ..lab.queries import ready
from .admin import PATIENCE_MS, logged_in, needs_lab
from .looks import VIEWS, flaws

pytestmark = [*needs_lab, needs_postgres, pytest.mark.thorough]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Any]:
    with hotel() as lab:
        port = find_free_ports(24780)
        with contextlib.closing(Forwarder(lab.client, {port: Target("The virtual IP", lab.virtual_ip)})) as forwarder:
            forwarder.start()
            yield lab, f"http://127.0.0.1:{port}"


@pytest.mark.parametrize("javascript", [True, False])
def test_page_opened_through_the_virtual_ip_keeps_showing_the_rehearsals_progress(
    browser: Any, cluster: Any, javascript: bool
) -> None:
    lab, address = cluster
    active = ready(lab)
    with contextlib.closing(browser.new_context(**VIEWS["desktop, light"], java_script_enabled=javascript)) as context:
        context.set_default_timeout(3 * PATIENCE_MS)
        page = logged_in(context, address)
        began = time.monotonic()
        page.click("main >> a:text-is('Rehearsal')")
        page.set_checked("input[name=fail_back]", javascript)
        page.click("button:text('Begin the rehearsal')")
        page.wait_for_selector("h1:has-text('is under way')")
        page.wait_for_selector("#hsmx-sheet:not([data-running])")
        print(f"\nfrom the status page to the sheet: {time.monotonic() - began:.1f} s")
        text = " ".join(page.inner_text("main").split())
        ends_on = active if javascript else lab.other(active)
        for fact in ("passed", "Who admin", f"Active at the end {ends_on.node_name}", "Data Equal", lab.virtual_ip):
            assert fact in text
        assert page.is_visible("button:text('Print')") is javascript
        assert not javascript or not flaws(page)
