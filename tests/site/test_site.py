"""The manual builds as a site without warnings, and that site needs no network."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.manual.pages import DOCS, PAGES, REPOSITORY, blocks, name
from tests.support.chromium import CHROMIUM, chromium


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    sphinx = [sys.executable, "-m", "sphinx", "--quiet", "--fail-on-warning"]
    subprocess.run([*sphinx, "--conf-dir", DOCS, REPOSITORY, folder], check=True)
    return folder


def find_in_pages(site: Path, pattern: str) -> list[str]:
    return [found for page in site.rglob("*.html") for found in re.findall(pattern, page.read_text())]


def test_the_menu_and_the_search_have_every_page(site: Path) -> None:
    pages = {name(page).removesuffix(".md") for page in PAGES} - {"README"}
    assert pages <= set(re.findall(r'class="toctree-l1"><a [^>]*href="(.*?)\.html"', (site / "index.html").read_text()))
    assert pages <= set(re.findall(r'"([\w/-]+)"', (site / "searchindex.js").read_text()))


def test_every_diagram_is_drawn(site: Path) -> None:
    assert len(find_in_pages(site, r'class="diagram" src="data:image/svg')) == len(list(blocks("mermaid"))) > 0


def test_no_page_loads_anything_from_another_host(site: Path) -> None:
    loaded = find_in_pages(site, r'<(?:script|link|img)\b[^>]*\b(?:src|href)="(.*?)"')
    assert loaded
    assert not [url for url in loaded if url.startswith(("http:", "https:", "//"))]


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_the_page_for_whoever_is_on_duty_prints_on_one_sheet(site: Path) -> None:
    margin = dict.fromkeys(("top", "right", "bottom", "left"), "1cm")
    with chromium() as browser:
        page = browser.new_page()
        page.goto((site / "docs/on-duty.html").as_uri())
        printed = {paper: page.pdf(format=paper, margin=margin) for paper in ("A4", "Letter")}
    assert {paper: len(re.findall(rb"/Type /Page\b", pdf)) for paper, pdf in printed.items()} == {"A4": 1, "Letter": 1}
