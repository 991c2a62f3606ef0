"""What rehearsals add to the web tests that cover every page and route. ``tests/web/scenes.py`` finds this file."""

from .examples import describe, sheet

_SHEET = describe(sheet())
#: The replies to dictate, as of a cluster that has rehearsed once.
REPLIES = {
    **dict.fromkeys(("rehearsal_sheet", "rehearsal_begin", "rehearsal_stop"), _SHEET),
    "rehearsal_allow": {"window": None, "delivered": True},
    "rehearsal_disallow": {"window": None, "delivered": True},
    "rehearsal_dismiss": {"dismissed": sheet().id, "delivered": True},
}
#: The paths of the pages that need arguments, by name.
PAGES_WITH_ARGUMENTS = {"rehearsal_sheet": "rehearsal/sheets/00000001"}
#: The paths of the pages that are checked in every language.
TRANSLATED_PAGES = ("/rehearsal",)
#: A valid body for each POST route of the REST API.
REST_POSTS = (
    ("rehearsal/allow", {"day": "tuesday", "time": "04:00", "zone": "UTC"}),
    ("rehearsal/disallow", {}),
    ("rehearsal/begin", {}),
    ("rehearsal/stop", {}),
    ("rehearsal/dismiss", {}),
)
