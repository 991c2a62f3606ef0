"""The page of a refused action leads back to where its button was."""

import re
from html import unescape
from typing import Any

import pytest

from flask_hsmx_cluster.errors import RequestRefused

from .conftest import PREFIX
from .real_agent import RealAgent

OUTDATED = RequestRefused("That has changed meanwhile.", "Reload the list.")


def list_buttons(page: str) -> list[tuple[str, str]]:
    found = re.findall(r'<a class="hsmx-button[^"]*" href="([^"]*)">(Back to [^<]*)</a>', unescape(page))
    return [(url.removeprefix(PREFIX), text) for url, text in found]


@pytest.mark.parametrize(
    ("action", "verb", "url", "title"),
    [
        ("/coverage/accept", "accept_definitions", "/coverage", "What is shared"),
        ("/coverage/decide", "decide_tables", "/coverage", "What is shared"),
        ("/files/sync", "files_sync", "/files", "Files"),
        ("/renewal/end", "renewal_end", "/renewal", "Certificates and upgrades"),
    ],
)
def test_refusal_leads_back_to_the_page_of_the_button(
    client: Any, paired: RealAgent, action: str, verb: str, url: str, title: str
) -> None:
    paired.dictate(**{verb: OUTDATED})
    page = client.post(PREFIX + action, data={"name": "public.plate"}).text
    assert "Reload the list." in page
    assert list_buttons(page) == [(url, f"Back to “{title}”"), ("/", "Back to the status")]


def test_refusal_offers_neither_the_page_that_has_failed_nor_the_status_twice(client: Any, paired: RealAgent) -> None:
    paired.dictate(revisions=OUTDATED, pairing_code=OUTDATED)
    for answer in client.get(PREFIX + "/revisions"), client.post(PREFIX + "/pairing-code"):
        assert list_buttons(answer.text) == [("/", "Back to the status")]
