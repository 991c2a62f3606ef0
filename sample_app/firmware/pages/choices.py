"""Options of a selection whose titles differ from their values."""

from typing import Any

import wtforms


def make_choices(options: dict[Any, str]) -> list[Any]:
    """Return choices in the form that the installed WTForms expects. Version 3.3 has a class for them."""
    choice = getattr(wtforms, "SelectChoice", None)
    return [choice(value, title) if choice else (value, title) for value, title in options.items()]
