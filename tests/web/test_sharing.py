"""The questions about what is shared, on the page and on the command line."""

from collections.abc import Callable
from typing import Any

import pytest
from click.testing import Result

from flask_hsmx_cluster.errors import RequestRefused

from .conftest import PREFIX
from .real_agent import RealAgent
from .replies import QUESTIONS

PAGE = f"{PREFIX}/coverage"
CHOSEN = {"gateway": "gateway-b", "names": ["public.room"], "is_copying": False}


def test_page_has_no_questions_for_an_ordinary_pair(client: Any, paired: RealAgent) -> None:
    assert "<form" not in client.get(PAGE).text.partition("<h1>")[2]


def test_page_names_the_questions_and_its_buttons_answer_them(client: Any, paired: RealAgent) -> None:
    paired.dictate(sharing_questions=QUESTIONS, choose_data=CHOSEN, decide_tables={})
    page = client.get(PAGE).text
    for text in ("room.note", "photos/", ">1000000<", "Fail over, and use the data of gateway-b", "Large objects"):
        assert text in page
    assert (page.count('value="shared"'), page.count('value="local"')) == (0, 3)
    assert "<code" in page.partition("To share them")[2].partition("HSMX_CLUSTER_SHARED_TABLES=license_plate")[0]

    done = client.post(f"{PAGE}/choose", data={"gateway": "gateway-b", "name": ["public.room"]}, follow_redirects=True)
    assert "The data of gateway-b counts." in done.text
    assert paired.list_arguments("choose_data") == [{"gateway": "gateway-b", "names": ["public.room"]}]
    assert client.post(f"{PAGE}/decide", data={"name": "public.job", "answer": "local"}).status_code == 303
    assert paired.list_arguments("decide_tables") == [{"names": ["public.job"], "answer": "local", "is_asked": True}]


def test_command_tells_both_kinds_of_question_apart(run: Callable[..., Result], paired: RealAgent) -> None:
    paired.dictate(sharing_questions=QUESTIONS, choose_data=CHOSEN, decide_tables={})
    for words in ([], ["--from", "gateway-b", "room.note", "photos/"], ["--keep-local", "pg_largeobject"]):
        run("share", *words)
    paired.dictate(decide_tables=RequestRefused("Only a declaration shares a table."))
    assert "Only a declaration" in run("share", "room.note", "job", code=1).output
    assert paired.list_arguments("choose_data") == [
        {"gateway": "", "names": []},
        {"gateway": "gateway-b", "names": ["public.room", "photos"]},
    ]
    assert paired.list_arguments("decide_tables") == [
        {"names": ["pg_catalog.pg_largeobject"], "answer": "local"},
        {"names": ["public.job"], "answer": "shared"},
    ]


@pytest.mark.slow
def test_answer_without_a_question_changes_nothing(run: Callable[..., Result], passive: RealAgent) -> None:
    for words, refusal in (([], "No question is open"), (["typo"], "typo is no table"), (["--keep-local"], "names of")):
        assert refusal in run("share", *words, code=1).output
    assert passive.status()["node"]["role"] == "passive"
