"""A page that reloads itself gives way to the user."""

import contextlib
from typing import Any

import pytest

from .admin import CLUSTER, logged_in

#: Starts a navigation, and from then on answers each poll with the news.
LEAVE = """(news) => {
  window.fetch = async () => { console.log("polled"); return Response.json(news); };
  document.querySelector("nav a[href='/vouchers']").click();
}"""


@pytest.mark.parametrize("news", [{"page": "formed", "node": "another"}, {"page": "unformed", "version": "new"}])
def test_a_reload_does_not_cancel_a_click_on_a_link(browser: Any, firmware: str, news: dict[str, str]) -> None:
    with contextlib.closing(browser.new_context()) as context:
        page = logged_in(context, firmware)
        page.wait_for_url(firmware + CLUSTER)
        held: list[Any] = []
        page.route("**/vouchers", lambda route: held.append(route))
        polls = iter((False, True))  # by the second poll, the page has acted on the first
        with page.expect_console_message(lambda message: message.text == "polled" and next(polls)):
            page.evaluate(LEAVE, news)
        held[0].continue_()
        page.wait_for_url(firmware + "/vouchers")
