"""Every link, anchor and path leads somewhere. Links to other sites are not fetched."""

import re
from pathlib import Path

import pytest

from tests.tools.guarantees.markdown import anchor

from .pages import DOCS, PACKAGE, PAGES, REPOSITORY, blocks, name, prose, spans

PATH = re.compile(r"(?<![\w/.-])(?:\./)?((?:tests|sample_app|flask_hsmx_cluster|docs)/[\w./-]*\w)")


def links(page: Path) -> list[str]:
    return [link for link in re.findall(r"\]\(([^)]+)\)", prose(page)) if not link.startswith("https://")]


def leads_somewhere(page: Path, link: str) -> bool:
    file, _, fragment = link.partition("#")
    target = page.parent / file if file else page
    if not target.is_file():
        return False
    return not fragment or fragment in map(anchor, re.findall(r"^#+ (.*)$", prose(target), re.MULTILINE))


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_every_link_in_the_manual_resolves(page: Path) -> None:
    assert not [link for link in links(page) if not leads_somewhere(page, link)]


def test_manual_link_check_detects_a_dead_link() -> None:
    page = DOCS / "alerts.md"
    assert leads_somewhere(page, "reference/api.md#errors")
    assert not any(leads_somewhere(page, link) for link in ("none.md", "reference/api.md#none", "#none"))


def test_every_page_is_listed_and_every_picture_is_shown() -> None:
    index = DOCS / "reference/README.md"
    assert {name(page) for page in (*DOCS.glob("*.md"), index)} <= set(links(REPOSITORY / "README.md"))
    assert {page.name for page in index.parent.glob("*.md") if page != index} <= set(links(index))
    linked = {(page.parent / link.partition("#")[0]).resolve() for page in PAGES for link in links(page)}
    for_site = {DOCS.resolve() / file for file in ("build", "conf.py", "site.css")}
    assert {path for path in DOCS.resolve().rglob("*") if path.is_file()} - for_site <= linked


def test_manual_pages_named_in_the_code_exist() -> None:
    sources = [
        path
        for folder in (PACKAGE, REPOSITORY / "sample_app", REPOSITORY / "tests")
        for path in folder.rglob("*")
        if path.suffix in (".py", ".html", ".js", ".service", ".sh")
    ]
    assert not [
        (name(path), link)
        for path in sources
        for link in re.findall(r"docs/[\w/-]+\.md(?:#[\w-]+)?", path.read_text())
        if not leads_somewhere(REPOSITORY / "README.md", link)
    ]


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_repository_paths_named_in_the_manual_exist(page: Path) -> None:
    code = [*spans(prose(page)), *(block.text for block in blocks("sh") if block.page == page)]
    assert not [path for text in code for path in PATH.findall(text) if not (REPOSITORY / path).exists()]


def test_the_guide_to_the_package_names_its_files_and_every_folder() -> None:
    paths = re.findall(r"`((?:\w+/)+(?:\w+\.py)?)`", prose(PACKAGE / "README.md"))
    assert not [path for path in paths if not (PACKAGE / path).exists() and not (REPOSITORY / path).exists()]
    folders = {path.parent.name for path in PACKAGE.glob("*/__init__.py")}
    unnamed = folders - {path.partition("/")[0] for path in paths}
    assert not unnamed, "Name each under 'Where things are' in flask_hsmx_cluster/README.md."
