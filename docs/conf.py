"""Sphinx's configuration for ``docs/build``. The pages are plain Markdown, so that they also read on a git host."""

import re
import shutil
from base64 import b64encode
from pathlib import Path

import mermaidx
from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective

from flask_hsmx_cluster.version import __version__

project = "flask-hsmx-cluster"
release = __version__

# The source directory is the whole repository, because the manual links to the code and its guides.
root_doc = "README"
include_patterns = ["README.md", "CONTRIBUTING.md", "docs/**", "flask_hsmx_cluster/**", "sample_app/**", "tests/**"]
exclude_patterns = [".*", "**/.*", "build"]

extensions = ["myst_parser"]
myst_heading_anchors = 4
myst_fence_as_directive = ["mermaid"]
highlight_language = "none"
smartquotes = False  # it would turn an option's two hyphens into a dash

html_theme = "furo"
html_title = f"{project} {release}"
html_static_path = ["site.css"]
html_css_files = ["site.css"]
html_show_copyright = False
html_show_search_summary = False  # a page that is opened as a file may not fetch the excerpts
html_use_index = False

GUIDES = ["CONTRIBUTING", "flask_hsmx_cluster/**", "sample_app/README", "tests/**"]


class Diagram(SphinxDirective):
    """Draws a Mermaid diagram during the build, so that the site needs no script from the internet."""

    has_content = True

    def run(self) -> list[nodes.Node]:
        source = "\n".join(self.content)
        svg = mermaidx.render(source, theme="neutral").svg()
        uri = f"data:image/svg+xml;base64,{b64encode(svg.encode()).decode()}"
        return [nodes.image(uri=uri, alt=source, classes=["diagram"])]


def add_menu(_app: Sphinx, page: str, source: list[str]) -> None:
    """Make the site's menu from the table under *Manual* in the README."""
    if page != root_doc:
        return
    rows = re.findall(r"^\| (\w+) \|(.*\(docs/.*)", source[0].partition("## Manual")[2], re.MULTILINE)
    menu = {group: re.findall(r"\((docs/\S+)\.md\)", cells) for group, cells in rows}
    menu["Reference"].append("docs/reference/*")
    for group, pages in {**menu, "Develop": GUIDES}.items():
        source[0] += "\n".join(["", "```{toctree}", f":caption: {group}", ":hidden:", ":glob:", *pages, "```", ""])


def add_index_page(app: Sphinx, error: Exception | None) -> None:
    if error is None and app.builder.name == "html":
        shutil.copy(Path(app.outdir, f"{root_doc}.html"), Path(app.outdir, "index.html"))


def setup(app: Sphinx) -> None:
    app.add_directive("mermaid", Diagram)
    app.connect("source-read", add_menu)
    app.connect("build-finished", add_index_page)
