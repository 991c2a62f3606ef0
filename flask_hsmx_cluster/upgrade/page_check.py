"""Judges a release by how its front page answers, beside how the former one did."""

from collections import Counter
from collections.abc import Callable
from http import HTTPStatus
from typing import Final, NoReturn

from ..core.cli.waiting import Lasting, WaitReport, retry
from ..core.linux.clock import boot_time_s
from ..replication.migration.cli import NotReady
from .api import AskFrontPage, FrontPage
from .storage import PageAnswer

#: How often a failing page is fetched, and at what interval in seconds. The app may be warming up, but it may also
#: limit its visits.
MAX_FETCHES: Final = 3
FETCH_INTERVAL_S: Final = 2.0
#: How long the page may take before the installer, and after the restart, in seconds.
FORMER_PAGE_TIMEOUT_S: Final = 20.0
PAGE_TIMEOUT_S: Final = 45.0
#: How long the whole check may take, in seconds.
TIMEOUT_S: Final = 60.0
#: With these statuses, the page's own code has not run to its end.
_INCONCLUSIVE: Final = (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT, HTTPStatus.TOO_MANY_REQUESTS)


class _PageFails(Lasting):
    """The release's front page gives a server error or hangs, and the former one did not."""


class PageCheck:
    """The check in one run of the command.

    :param former: how the former release's page answered, if an earlier run has asked.
    :param status: the last status of this release's page; 0 if there is none.
    :param keep: stores both of these for the next run.
    """

    def __init__(
        self,
        send: Callable[[AskFrontPage], FrontPage],
        former: PageAnswer | None,
        status: int,
        keep: Callable[[PageAnswer | None, int], None],
    ) -> None:
        self._send = send
        self._former = former
        self._status = status
        self._keep = keep
        self._is_pending = False
        self._pending_since: float | None = None
        self._fetches: Counter[bool] = Counter()  # by whether they gave a server error
        self._next_fetch_at = 0.0
        self._fault = ""
        self._has_passed = False
        self._is_serving = False

    def note_former(self) -> None:
        """Ask only once: a repeat would compare a bad release with itself."""
        if self._former is None:
            deadline, report = boot_time_s() + FORMER_PAGE_TIMEOUT_S, WaitReport()
            while (page := self._ask())["is_pending"] and boot_time_s() < deadline:
                report.tell("The front page has not answered yet.")
            self._is_pending = False  # a late answer would be taken for the release's
            status = page["status"]
            answer: PageAnswer = "silent" if status is None else "worked" if status < 500 else "failed"
            self._former = "hung" if page["is_pending"] else answer
        self._keep(self._former, self._status)

    def find_fault(self) -> str:
        """Wait for the restarted app, and say if its page has begun to fail."""
        try:
            retry(self.require_page, TIMEOUT_S)
        except _PageFails as error:
            return error.message
        return ""

    def find_fault_after_takeover(self) -> str:
        """Look again at a page that writes, because it has ended at the spare's refusal."""
        if self._status != HTTPStatus.CONFLICT and not self._has_error():
            return ""
        self._fetches.clear()
        self._has_passed, self._is_serving, self._pending_since = False, True, None
        return self.find_fault()

    def describe_doubt(self) -> str:
        """Say why a page that has passed proves nothing. On a spare, a refused write is to be expected."""
        if not self._has_passed or (self._status == HTTPStatus.CONFLICT and not self._is_serving):
            return ""
        if self._status in _INCONCLUSIVE or self._status >= 500:
            return f"its front page answers with status {self._status}"
        return "" if self._status else "its front page has not answered"

    def require_page(self) -> None:
        """Make one attempt. An app that has never answered here is not awaited.

        :raises NotReady: a further attempt is due.
        """
        if self._has_passed:
            return
        if boot_time_s() < self._next_fetch_at:
            raise NotReady(self._fault)
        page = self._ask()
        if self._former != "silent" and not page["is_app_up"]:
            raise NotReady("The restarted app does not answer yet.")
        if self._former == "worked" and page["is_pending"]:
            self._raise_hang()
        status = page["status"] or 0
        if status != HTTPStatus.TOO_MANY_REQUESTS or not self._has_error():  # a rate limit hides the error
            self._status = status
            self._keep(self._former, status)
        has_error = self._has_error()
        if has_error or (self._is_serving and status == HTTPStatus.CONFLICT):  # writes begin just after a takeover
            self._fetches[has_error] += 1
            self._fault = f"The release's front page answers with status {self._status}"
            self._fault += ", and the former one did not." if has_error else "."
            self._fault += f" The last status, {status}, proves no cure." * (status != self._status)
            if self._fetches[has_error] < MAX_FETCHES:
                self._next_fetch_at = boot_time_s() + FETCH_INTERVAL_S
                raise NotReady(self._fault)
            if has_error:
                raise _PageFails(self._fault)
        self._has_passed = True

    def _has_error(self) -> bool:
        return self._status >= 500 and self._former != "failed"

    def _ask(self) -> FrontPage:
        """A page that has hung is not fetched again: it could hold the app's only worker during the takeover."""
        page = self._send(AskFrontPage(resumes=self._is_pending, only_probes=self._former == "hung"))
        self._is_pending = page["is_pending"]
        return page

    def _raise_hang(self) -> NoReturn:
        self._pending_since = self._pending_since or boot_time_s()
        is_lasting = boot_time_s() - self._pending_since >= PAGE_TIMEOUT_S
        fault = "The release's front page has not answered, and the former one did."
        raise (_PageFails if is_lasting else NotReady)(fault)
