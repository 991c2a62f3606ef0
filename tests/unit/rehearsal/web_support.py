"""What rehearsals add to the web tests that cover every page and route. ``tests/web/fake_agent.py`` finds this file."""

from __future__ import annotations

from .examples import RehearsalVerbs

#: The class whose ``verb_*`` methods the fake agent gains.
VERBS_CLASS = RehearsalVerbs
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
