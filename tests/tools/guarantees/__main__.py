"""Write the generated pages and their drawing."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from flask_hsmx_cluster.core.decision.model import Timing

from . import decisions, guarantees
from .drawing import drawing

HERE = Path(__file__).parent
DOCS = HERE.parents[1] / "docs"
GENERATED: dict[Path, Callable[[], str]] = {
    DOCS / "guarantees.md": guarantees.page,
    DOCS / "guarantees.svg": lambda: drawing(Timing()),
    HERE / "decisions.md": decisions.page,
}

if __name__ == "__main__":
    for path, content in GENERATED.items():
        path.write_text(content())
