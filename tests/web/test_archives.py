"""The page about archived data: dates, sizes, commands for inspection, and deletion."""

import re
import shlex
from html import unescape
from typing import Any
from urllib.parse import urlencode

import pytest
from flask import Flask

from flask_hsmx_cluster.errors import ClusterError, PeerUnavailable
from flask_hsmx_cluster.quarantine import text

from .conftest import PREFIX
from .real_agent import OWN_ID, PEER_ID, Json, RealAgent
from .replies import data_status, make_archive, make_file_archive, make_quarantine_list, make_quarantine_row

PAGE = PREFIX + "/aside"
FORMER = "_20290102030405"


def dictate_archives(agent: RealAgent, *archives: Json) -> None:
    """Let the other gateway have these archives."""
    agent.dictate(
        aside=lambda node="": {"sets": archives if node == PEER_ID else [], "database": "hsmx", "node": node or OWN_ID}
    )


@pytest.fixture
def with_archives(paired: RealAgent) -> RealAgent:
    """The other gateway has two archives."""
    archives = {each["name"]: each for each in (make_archive(), make_archive(FORMER, kept_at="", tables=60))}

    def delete(name: str, node: str) -> Json:
        deleted = archives.pop(name)
        dictate_archives(paired, *archives.values())
        return deleted

    paired.amend("status", data=data_status())
    paired.dictate(quarantine=make_quarantine_list(make_quarantine_row(1)), aside_delete=delete)
    dictate_archives(paired, *archives.values())
    return paired


def get_page(client: Any, path: str, code: int = 200) -> str:
    answer = client.get(path)
    assert answer.status_code == code
    return unescape(answer.text)


def test_archive_page_shows_date_size_and_commands(client: Any, with_archives: RealAgent) -> None:
    assert "There is no archived data on gateway-a." in get_page(client, PAGE)
    page = get_page(client, f"{PAGE}?node={PEER_ID}")
    assert "Archived on 6 May 2030" in page
    assert "2 tables, about 52 rows, 24 kB" in page
    assert "current cluster" in page
    assert "Date unknown" in page
    assert "and 58 more" in page
    assert """sudo -u postgres psql 'hsmx' -c 'TABLE "hsmx_cluster_aside"."public.voucher"'""" in page
    assert "pg_dump --schema='hsmx_cluster_aside_20290102030405' 'hsmx' > aside.sql" in page
    assert 'href="/network/cluster/aside"' in get_page(client, f"{PREFIX}/quarantine?node={PEER_ID}")


@pytest.mark.parametrize("is_outdated", [False, True])
def test_confirmation_deletes_only_the_archive_that_it_has_shown(
    client: Any, with_archives: RealAgent, is_outdated: bool
) -> None:
    form = {"node": PEER_ID, "name": "hsmx_cluster_aside"}
    [seen] = re.findall('name="seen" value="(.+?)"', get_page(client, f"{PAGE}/delete?{urlencode(form)}"))
    if is_outdated:  # the gateway has joined again
        dictate_archives(with_archives, make_archive(kept_at="2031-01-01T00:00:00+00:00"))
    answer = client.post(f"{PAGE}/delete", data={**form, "seen": seen, "sure": "y"})
    assert ("has changed since it was shown" in answer.text) is is_outdated
    assert with_archives.list_arguments("aside_delete") == ([] if is_outdated else [form])


def test_deleting_an_archive_needs_confirmation(client: Any, with_archives: RealAgent) -> None:
    name = f"hsmx_cluster_aside{FORMER}"
    page = get_page(client, f"{PAGE}/delete?node={PEER_ID}&name={name}")
    assert "cannot be undone" in page
    assert "60 tables" in page
    assert "on gateway-b" in page
    answer = client.post(f"{PAGE}/delete", data={"node": PEER_ID, "name": name})
    assert "Tick this" in answer.text
    assert not with_archives.list_arguments("aside_delete")
    answer = client.post(f"{PAGE}/delete", data={"node": PEER_ID, "name": name, "sure": "y"})
    assert answer.status_code == 303
    assert with_archives.list_arguments("aside_delete") == [{"name": name, "node": PEER_ID}]
    assert "Deleted: 60 tables" in get_page(client, answer.location)
    for other in (name, "public", "x" * 5000, ""):
        assert "no archived data with that name" in get_page(client, f"{PAGE}/delete?node={PEER_ID}&name={other}", 409)


def test_archive_page_reports_an_unreachable_gateway(client: Any, with_archives: RealAgent) -> None:
    with_archives.dictate(aside=PeerUnavailable("The other gateway does not answer.", "Switch it on."))
    page = get_page(client, f"{PAGE}?node={PEER_ID}")
    assert "The data on gateway-b cannot be shown: The other gateway does not answer." in page


def test_archive_is_not_deleted_without_permission_or_token(make_app: Any, with_archives: RealAgent) -> None:
    form = {"node": PEER_ID, "name": "hsmx_cluster_aside", "sure": "y"}
    answer = make_app().test_client().post(f"{PAGE}/delete", data=form)
    assert answer.status_code == 409
    assert "Nothing was done" in answer.text
    app: Flask = make_app(permission=lambda action: action == "view", WTF_CSRF_ENABLED=False)
    client = app.test_client()
    assert "Delete" not in get_page(client, f"{PAGE}?node={PEER_ID}")
    assert client.get(f"{PAGE}/delete?node={PEER_ID}&name=hsmx_cluster_aside").status_code == 403
    assert client.post(f"{PAGE}/delete", data=form).status_code == 403
    assert not with_archives.list_arguments("aside_delete")


def test_archive_names_are_escaped_for_shell_and_html(client: Any, with_archives: RealAgent) -> None:
    name = """x'; rm -rf / #"<b>\u202e"""
    dictate_archives(with_archives, make_archive(listed=[{"table": name, "copy": name, "rows": 1, "bytes": 1}]))
    answer = client.get(f"{PAGE}?node={PEER_ID}")
    assert "<b>" not in answer.text
    assert "\u202e" not in answer.text
    command = text.format_archive_view_command(name, "hsmx_cluster_aside", name)
    assert shlex.split(command) == [
        "sudo",
        "-u",
        "postgres",
        "psql",
        name,
        "-c",
        'TABLE "hsmx_cluster_aside"."' + name.replace('"', '""') + '"',
    ]
    assert shlex.split(text.format_dump_command(name, name))[3:6] == ["pg_dump", f"--schema={name}", name]


def test_archives_are_listed_and_deleted_by_command_and_rest(run: Any, client: Any, with_archives: RealAgent) -> None:
    assert "There is no archived data." in run("database", "aside").output
    output = run("database", "aside", "--on", "gateway-b").output
    assert "hsmx_cluster_aside: Archived on 6 May 2030" in output
    assert "psql 'hsmx'" in output
    assert "pg_dump" in output
    order = ("database", "aside", "--on", "gateway-b", "--delete", "hsmx_cluster_aside")
    assert "Delete 2 tables" in run(*order, code=1).stderr
    assert not with_archives.list_arguments("aside_delete")
    assert "Deleted: 2 tables" in run(*order, "--yes").output
    assert "no archived data with that name" in run(*order, "--yes", code=1).stderr
    path = PREFIX + "/api/data/aside"
    assert [archive["tables"] for archive in client.get(f"{path}?node={PEER_ID}").json["sets"]] == [60]
    form = {"name": f"hsmx_cluster_aside{FORMER}", "node": PEER_ID}
    assert client.post(f"{path}/delete", json=form).status_code == 403
    assert client.post(f"{path}/delete", json=form, headers={"X-HSMX-Cluster": "1"}).json["tables"] == 60
    assert client.get(f"{path}?node={OWN_ID}").json["sets"] == []


@pytest.mark.parametrize("is_database_down", [False, True])
def test_archived_files_are_listed_and_deleted_by_page_and_command(
    run: Any, client: Any, with_archives: RealAgent, is_database_down: bool
) -> None:
    archive = make_file_archive(unfetched=True, examples=["room/<scan>.pdf"])
    with_archives.dictate(file_archives={"archives": [archive], "more": 7}, file_archive_delete=archive)
    if is_database_down:
        with_archives.dictate(aside=ClusterError("The database does not answer."))
    for shown in (get_page(client, PAGE), run("database", "aside").output):
        assert all(part in shown for part in (archive["path"], "3 files, 2.0 kB", "only copy", "6 May 2030"))
        assert "room/<scan>.pdf" in shown
        assert "There is no archived data" not in shown
    assert "only copy" in get_page(client, f"{PAGE}/delete?name={archive['name']}")
    assert client.post(f"{PAGE}/delete", data={"name": archive["name"], "sure": "y"}).status_code == 303
    assert "Deleted: 3 files" in run("database", "aside", "--delete", archive["name"], "--yes").output
    assert with_archives.list_arguments("file_archive_delete") == [{"name": archive["name"], "node": ""}] * 2
