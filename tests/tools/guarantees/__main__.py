"""Write the generated pages and their drawing."""

from collections.abc import Callable
from pathlib import Path

from flask_hsmx_cluster.core.decision.model import Timing

from . import decisions, guarantees
from .drawing import render_svg

HERE = Path(__file__).parent
REFERENCE = HERE.parents[2] / "docs" / "reference"
GENERATED: dict[Path, Callable[[], str]] = {
    REFERENCE / "guarantees.md": guarantees.render_page,
    REFERENCE / "guarantees.svg": lambda: render_svg(Timing()),
    HERE / "decisions.md": decisions.render_page,
}

if __name__ == "__main__":
    for path, content in GENERATED.items():
        path.write_text(content())
