"""The page that compares the data, and the page that replaces a dead gateway."""

from html import unescape
from typing import Any

import pytest

from flask_hsmx_cluster.errors import PeerUnavailable
from flask_hsmx_cluster.membership.text import describe_replacement_effects
from flask_hsmx_cluster.replication.verify.text import describe_comparison_progress

from .conftest import PREFIX
from .real_agent import RealAgent
from .replies import CODE, INVITED, NOT_COMPARED, compared, data_status, make_running_comparison

PAGE = PREFIX + "/verify"


def get_page(client: Any, path: str = PAGE) -> str:
    answer = client.get(path)
    assert answer.status_code == 200
    return unescape(answer.text)


def test_database_comparison_starts_when_the_user_requests_it(client: Any, paired: RealAgent) -> None:
    started = {**NOT_COMPARED, "under_way": True, "began_at": "2030-05-06T07:08:09+00:00"}
    paired.amend("status", data=data_status())
    paired.dictate(verified=NOT_COMPARED, verify=started)
    assert "has not been compared since" in get_page(client)
    assert "Compare now" in get_page(client)
    assert client.post(PAGE).status_code == 303
    assert paired.list_arguments("verify") == [{}]
    paired.dictate(verified=started)
    page = get_page(client)
    assert "Starting." in page
    assert "data-running" in page
    assert '<meta http-equiv="refresh" content="3">' in page


def test_the_last_moment_is_about_a_second(client: Any, paired: RealAgent) -> None:
    comparison = make_running_comparison()
    comparison["progress"]["left_s"] = 0.2
    paired.dictate(verified=comparison)
    assert "About 1 s left." in get_page(client)


def test_comparison_page_shows_the_progress(client: Any, paired: RealAgent) -> None:
    paired.dictate(verified=make_running_comparison())
    for path in (PAGE, PAGE + "/progress"):
        page = get_page(client, path)
        assert "Table 3 of 4, public.voucher: 280,000 of 360,100 rows in total. About 2 s left." in page
        assert 'value="280000" max="360100"' in page
        assert "data-running" in page
    assert "left" not in describe_comparison_progress(make_running_comparison(left_s=None)).text


def test_comparison_reports_equal_data(client: Any, paired: RealAgent) -> None:
    paired.dictate(verified=compared())
    page = get_page(client)
    assert "Both gateways have the same data." in page
    assert "in 12 s." in page
    assert "hsmx_cluster" not in page
    assert "refresh" not in page
    assert "data-running" not in page


def test_database_comparison_lists_the_differences_between_the_gateways(client: Any, paired: RealAgent) -> None:
    paired.dictate(verified=compared("public.voucher", "hsmx_cluster.incarnation"))
    page = get_page(client)
    assert "The data of the two gateways differs." in page
    assert "2 rows differ" in page
    assert "<code>8841</code>" in page
    assert "hsmx_cluster.incarnation" in page, "the cluster's own tables are named if they differ"


def test_rows_that_could_not_be_compared_are_neither_equal_nor_different(client: Any, paired: RealAgent) -> None:
    paired.dictate(verified=(verified := compared()))
    verified["result"]["equal"] = False
    verified["result"]["tables"][0] |= {"equal": False, "problem": "It is locked."}
    page = get_page(client)
    assert "Could not tell: no difference was found" in page
    assert "could not tell: It is locked." in page
    assert "/verify/repair" not in page


@pytest.mark.slow
def test_a_data_difference_is_repaired_with_one_button(client: Any, paired: RealAgent) -> None:
    paired.dictate(verified=compared("public.voucher"))
    assert "/verify/repair" in get_page(client)
    started = {**NOT_COMPARED, "under_way": True, "mode": "repair", "began_at": "2030-05-06T07:08:09+00:00"}
    paired.dictate(repair_data=started)
    assert client.post(PAGE + "/repair").status_code == 303
    assert paired.list_arguments("repair_data") == [{}]
    paired.dictate(verified=started)
    assert "Replacing the rows that differ." in get_page(client)
    paired.dictate(verified={**compared(), "repaired": {"tables": ["voucher"], "quarantined": 2}})
    page = get_page(client)
    assert "Repaired from the active gateway: voucher. Changes moved to quarantine: 2." in page
    assert "/verify/repair" not in page


def test_a_data_difference_from_before_a_restart_can_be_repaired(client: Any, paired: RealAgent) -> None:
    paired.dictate(verified=NOT_COMPARED | {"differing_tables": ["voucher"]})
    page = get_page(client)
    assert "different rows in these tables: voucher." in page
    assert "/verify/repair" in page


def test_failed_comparison_and_unreachable_gateway_are_reported(client: Any, paired: RealAgent) -> None:
    paired.dictate(verified={**compared(), "result": None, "error": "The connection is gone."})
    assert "The last comparison failed: The connection is gone." in get_page(client)
    paired.dictate(verified=PeerUnavailable("The other gateway does not answer.", "Switch it on."))
    assert "The other gateway does not answer." in get_page(client)
    assert "Compare now" in get_page(client)


def test_table_names_and_keys_are_escaped(client: Any, paired: RealAgent) -> None:
    paired.dictate(verified=(verified := compared("public.voucher")))
    verified["result"]["tables"][2] |= {"table": "<script>x", "differing": [["<script>y"], []]}
    assert "<script>x" not in client.get(PAGE).text
    assert "<script>y" not in client.get(PAGE).text


# ---- replacing ----


@pytest.mark.slow
def test_peer_replacement_is_offered_if_the_peer_is_silent(client: Any, peer_off: RealAgent) -> None:
    assert "Replace gateway-b …" in get_page(client, PREFIX + "/")


@pytest.mark.slow
def test_peer_replacement_shows_its_plan_and_needs_confirmation(client: Any, peer_off: RealAgent) -> None:
    page = get_page(client, PREFIX + "/replace")
    for line in describe_replacement_effects(peer_off.status()):
        assert line in page
    answer = client.post(PREFIX + "/replace")
    assert answer.status_code == 422
    assert "Tick this if the other gateway will not come back." in answer.text
    assert ("replace", {}) not in peer_off.calls


def test_peer_replacement_shows_the_pairing_code(client: Any, peer_off: RealAgent) -> None:
    peer_off.dictate(replace={**INVITED, "replaced": "gateway-b"})
    answer = client.post(PREFIX + "/replace", data={"sure": "y"})
    assert answer.status_code == 200
    assert CODE in answer.text
    assert answer.headers["Cache-Control"] == "no-store"


@pytest.mark.slow
def test_peer_replacement_is_refused_while_the_peer_is_alive(client: Any, paired: RealAgent) -> None:
    assert "/replace" not in get_page(client, PREFIX + "/")
    assert "cannot be replaced now" in get_page(client, PREFIX + "/replace")
    answer = client.post(PREFIX + "/replace", data={"sure": "y"})
    assert answer.status_code == 409
    assert "gateway-b is still running" in answer.text


def test_peer_replacement_is_not_possible_without_a_peer(client: Any, alone: RealAgent) -> None:
    assert "There is no other gateway to replace." in get_page(client, PREFIX + "/replace")
