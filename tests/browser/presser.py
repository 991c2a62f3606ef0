"""Presses every link and button that can be reached from a page, and notes each press that ends in an error."""

import logging
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from playwright.sync_api import Error

log = logging.getLogger(__name__)
#: Returns the URL of each plain link, and null for each button, by their keys. Controls that differ only in a number,
#: an id or a gateway do the same, and share a key.
_LIST_CONTROLS = r"""() => {
  document.querySelectorAll("details").forEach((part) => part.open = true);
  const general = (text) => text.replace(/\b(?=[\w.%-]*\d)[\w.%-]+/g, "N").replace(/\s+/g, " ").trim();
  const place = (url) => general(url.replace(location.origin, "").replace(/^\/gateway-[ab]|#.*/g, "")
    .replace(/(back|next|filter)=[^&]*/g, "$1"));
  const within = document.querySelector("dialog[open]") || document;
  const found = {};
  window.controls = {};
  for (const node of within.querySelectorAll("a[href]:not([href^='#']), button, [role=button]")) {
    if (!node.checkVisibility()) continue;
    const isLink = node.matches("a:not([data-dialog], dialog [data-close])");
    const label = general(node.id || node.textContent).replace(/gateway-[ab]/g, "G");
    const action = node.getAttribute("formaction") || node.form?.getAttribute("action");
    const href = node.matches("a") && new URL(node.getAttribute("href"), location).href;
    const target = href || action || location.pathname;
    const key = node.closest("#hsmx-simulated") ? `bar: ${label}`
      : isLink ? `link ${place(target)}` : `${node.closest("dialog")?.id ?? ""} ${label} ${place(target)}`.trim();
    if (!(key in found) || controls[key].disabled) [found[key], controls[key]] = [isLink ? href : null, node];
  }
  return found;
}"""
#: Enters values into a button's form, and returns what the button is.
_PREPARE = """(node, fields) => {
  const form = node.form;
  const isExplained = !form || form.querySelector("[data-needs-real]");
  if (node.disabled) return isExplained ? "explained" : "disabled without a reason";
  for (const field of form?.elements ?? []) {
    const name = `${form.getAttribute("action") || location.pathname}#${field.name}`;
    const value = fields.findLast(([pattern]) => new RegExp(`${pattern}$`).test(name))?.[1];
    if (value === undefined || field.type === "hidden") continue;
    if (field.type === "checkbox") field.checked = true;
    else field.value = value;
  }
  if (node.matches("[data-action], .wire, [data-fetch]")) return "asks";
  if (!form || node.type !== "submit" || node.matches("[data-close]")) return "stays";
  window.isLeaving = true;
  return node.formNoValidate || form.noValidate || form.checkValidity() ? "submits" : "in a form that lacks a value";
}"""
_IS_SETTLED = """() => !window.isLeaving && document.readyState === "complete" && !document.querySelector("[aria-busy]")
  && ![...document.querySelectorAll(".gateway .role")].some((role) => role.textContent.includes("starting"))"""
#: The certificate guide runs until a person has done its steps.
_RUNNING = "[data-running]:not([aria-labelledby=hsmx-guide])"
_ERRORS = "#toast:visible, [role=alert]:visible, [data-flash].hsmx-bad, .note.bad[role=status], .problem:is(p)"
_POLLS = re.compile(r"(state|status)\.json|/live|/strip|/trial|/static/|favicon")


@dataclass(frozen=True)
class Way:
    """How a button was reached: the presses that made it appear, and the URL of its page if that can be loaded."""

    url: str | None
    presses: tuple[tuple[str | None, str], ...] = ()


class Presser:
    """Presses each control once, also across several calls of :meth:`explore`.

    Links are opened in a tab of their own, so that the answer to a form stays at hand.

    :param fields: what to enter, by a pattern of ``form action#field name``. ``{}`` is a number of the button's own.
    :param upsetting: a pattern of the buttons that need the pair in its state, or take it out of that state.
    """

    def __init__(self, page: Any, fields: Mapping[str, str], upsetting: str) -> None:
        self.seen: set[str] = set()
        self.errors: list[str] = []
        self.fields = dict(fields)
        self._upsetting = re.compile(upsetting)
        self._page = page
        self._tab = page.context.new_page()
        self._cookies = page.context.cookies()
        self._numbers: dict[str, int] = {}
        self._is_upset = False
        self._responses: list[Any] = []
        #: The page and the key of the link that led to each URL.
        self._sources: dict[str, tuple[str | None, str]] = {}
        self._waiting: dict[str, Way] = {}
        self._within = self._pressing = ""
        page.context.on("response", lambda response: self._responses.append(response))
        page.context.on("weberror", lambda error: self.errors.append(str(error.error)))
        page.on("dialog", lambda dialog: dialog.accept())

    def explore(self, start: str, restore: Callable[[], object], within: str, pressing: str = "") -> None:
        """Follow the links and press the buttons that have not been seen yet.

        :param restore: undoes what presses have done to the pair.
        :param within: a pattern of the URLs whose controls count.
        :param pressing: a pattern of the URLs whose buttons are pressed.
        """
        self._within, self._pressing = within, pressing
        self._restore(restore)
        self._load(self._page, start)
        self._collect(self._page, Way(start))
        at_hand: list[str] = []
        while self._waiting:
            # What has just appeared may soon be gone. What upsets the pair comes last, because it ends other pages.
            key = max(reversed(self._waiting), key=lambda each: (each in at_hand, not self._upsetting.search(each)))
            way = self._waiting.pop(key)
            with self._noting_errors(key, self._page):
                is_fresh, at_hand = key in at_hand, []
                if not (is_fresh and key in self._list_controls(self._page)):
                    self._reach(key, way, restore)
                if self._press(key):
                    self._note_problems(key, self._page)
                    loads = [each.request for each in self._responses if each.request.is_navigation_request()]
                    url = self._page.url if loads and loads[-1].method == "GET" else None
                    after = Way(url, (*way.presses, (way.url, key)))
                    at_hand = self._collect(self._page, after)
                    if not at_hand and self._page.locator(_RUNNING).count():
                        self._page.wait_for_selector(_RUNNING, state="detached")
                        self._page.reload()
                        at_hand = self._collect(self._page, after)

    def _collect(self, page: Any, way: Way) -> list[str]:
        """Follow a page's new links, and return its new buttons, which now wait for their press."""
        found = self._list_controls(page) if re.search(self._within, page.url) else {}
        is_pressing = re.search(self._pressing, page.url)
        new = {key: url for key, url in found.items() if key not in self.seen and (url or is_pressing)}
        self.seen.update(new)
        for key, url in new.items():
            if url:
                with self._noting_errors(key, self._tab):
                    is_page = self._load(self._tab, url)
                    self._note_problems(key, self._tab)
                    if is_page:
                        self._sources[self._tab.url] = way.url, key
                        self._collect(self._tab, Way(self._tab.url, way.presses))
        if page is self._page and any(new.values()):
            self._tab.goto("about:blank")  # an open page would ask for what a later press removes
        buttons = [key for key, url in new.items() if not url]
        # A confirmation that a link has shown before is pressed here, because its row may be gone later.
        buttons += [key for key in found if key in self._waiting and key.endswith("/many") and "/many" in page.url]
        self._waiting.update(dict.fromkeys(buttons, way))
        return buttons

    def _reach(self, key: str, way: Way, restore: Callable[[], object]) -> None:
        """Bring a button back. The presses that led to it are repeated only if its page no longer has it."""
        if self._is_upset or self._upsetting.search(key):
            self._restore(restore)
        if self._find(way.url, key):
            return
        for _ in range(2):
            for url, earlier in way.presses:
                if self._find(url, earlier):
                    self._press(earlier)
            if self._find(None, key) or self._find(way.url, key):
                return
            # What those presses have entered may exist already.
            self._numbers.update({earlier: self._numbers.get(earlier, 0) + 100 for _, earlier in way.presses})
        source, link = self._sources.get(way.url or "", (None, ""))
        if self._find(source, link) and self._find(self._list_controls(self._page)[link], key):
            return  # a page of the same kind, about another row
        raise Error(f"it is not there again after {way.presses}")

    def _find(self, url: str | None, key: str) -> bool:
        if url:
            self._load(self._page, url)
        return key in self._list_controls(self._page)

    def _restore(self, restore: Callable[[], object]) -> None:
        for page in (self._page, self._tab):
            page.goto("about:blank")  # an open page would follow the pair
        self._page.context.add_cookies(self._cookies)  # a press may have logged out
        restore()
        self._is_upset = False

    def _load(self, page: Any, url: str) -> bool:
        """Open a URL. Return False if it is a download."""
        self._responses.clear()
        try:
            page.goto(url)
        except Error as error:
            if "Download is starting" not in error.message:
                raise
            return False
        page.wait_for_function(_IS_SETTLED)
        return True

    def _list_controls(self, page: Any) -> dict[str, str | None]:
        return dict(page.evaluate(_LIST_CONTROLS))

    def _press(self, key: str) -> bool:
        """Press a button, and wait for what it does. Return False if it is disabled, and says why."""
        page = self._page
        control = page.evaluate_handle("key => window.controls[key]", key).as_element()
        number = self._numbers.setdefault(key, 11 + len(self._numbers))
        self._is_upset |= bool(self._upsetting.search(key))
        kind = control.evaluate(_PREPARE, [[pattern, value.format(number)] for pattern, value in self.fields.items()])
        if kind == "explained":
            return False
        if kind not in ("stays", "asks", "submits"):
            raise Error(f"it is {kind}")
        self._responses.clear()
        control.focus()
        if kind == "stays":
            page.keyboard.press("Enter")
        else:
            with page.expect_response(lambda each: each.status // 100 != 3 and not _POLLS.search(each.url)) as answer:
                page.keyboard.press("Enter")
            if "attachment" in answer.value.headers.get("content-disposition", ""):
                page.evaluate("window.isLeaving = false")
        page.wait_for_function(_IS_SETTLED)
        return True

    def _note_problems(self, key: str, page: Any) -> None:
        problems = [f"{each.status} {each.url}" for each in self._responses if _has_failed(each)]
        if problems := problems + page.locator(_ERRORS).all_inner_texts():
            self._note(f"{key}: {problems} {page.locator('.hsmx-messages, .hsmx-error').all_inner_texts()}")

    @contextmanager
    def _noting_errors(self, key: str, page: Any) -> Iterator[None]:
        log.info("%s", key)
        try:
            yield
        except Error as error:
            self._note(f"{key}: {error.message.splitlines()[0]} at {page.url}")

    def _note(self, error: str) -> None:
        log.error("%s", error)
        self.errors.append(error)


def _has_failed(response: Any) -> bool:
    return response.status >= 400 and ("/static/" in response.url or not _POLLS.search(response.url))
