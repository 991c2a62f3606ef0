"""What the features add to the pages that show the status."""

from collections.abc import Callable, Mapping

from ..health.status import Status

StatusContext = Callable[[Status], Mapping[str, object]]
#: The templates in ``parts/`` that an open page refreshes by polling.
PARTS: set[str] = set()
#: These templates show measurements, so a page refreshes them periodically even if the status is unchanged.
MEASURED_PARTS: set[str] = set()
_CONTEXTS: list[StatusContext] = []


def add_status_context(function: StatusContext) -> None:
    """Register a function that adds variables to the context of every template that has a status."""
    if function not in _CONTEXTS:
        _CONTEXTS.append(function)


def register_polled_status_templates(*names: str, measured: bool = False) -> None:
    """Register templates that an open status page refreshes by polling."""
    PARTS.update(names)
    if measured:
        MEASURED_PARTS.update(names)


def build_status_context(status: Status) -> dict[str, object]:
    """Return the variables for the templates that show the status."""
    return {name: value for function in _CONTEXTS for name, value in function(status).items()}
