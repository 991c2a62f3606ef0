"""Troubleshooting quotes the product's messages, so that a search for one finds its row."""

import re

from .pages import DOCS, list_texts


def test_each_quoted_message_is_one_that_the_product_has() -> None:
    rows = re.findall(r"^\| (\*\*.*?) \|", (DOCS / "troubleshooting.md").read_text(), re.MULTILINE)
    quoted = [words for row in rows for words in re.findall(r"\*\*(.*?)\*\*", row)]
    texts = "\n".join(list_texts())
    assert quoted
    assert [words for words in quoted if words not in texts] == []
