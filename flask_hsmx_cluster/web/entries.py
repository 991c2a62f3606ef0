"""The base of the pages that list, add, change and remove entries: notifications, PPPoE and networks."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any

from flask import Blueprint, redirect, url_for
from wtforms import Field

from ..errors import AgentUnavailable, ChecksFailed, ClusterError, Finding, RequestRefused
from ..sentence import joined
from ..settings import model, review, rules
from ..settings.fields import NamedEntries
from ..translate import gettext as _
from ..values import Json
from .access import needs
from .forms import RevisionForm
from .page import Answer, call, demand, http_status, page, ports, say_saved, show_message


class EntryForm(RevisionForm):
    """Adds or changes an entry. A password is never sent back to the browser; an empty one keeps the stored one."""

    #: Distinguishes the forms of a page that has several.
    kind = ""
    #: Name of the entry being changed; empty when adding.
    entry = ""
    #: The entry's keys, with the values of the fields that the form lacks or the request omits.
    defaults: Json = {}

    def row(self) -> Json:
        """Return the input as an entry of the settings."""
        typed = {key: self[key].data for key in self.defaults if key in self and self[key].data is not None}
        return {**self.defaults, **typed, "name": self.entry or self.name.data}

    def _field(self, path: list[str]) -> Field | None:
        return self[path[-1]] if path[-1] in self else None  # noqa: SIM401 - a form has no get


class EntryPage(ABC):
    """The views of such a page. An instance serves one request.

    :param held: the agent's reply to ``settings``.
    """

    #: Endpoint and template of the list.
    endpoint: str
    edit_template: str
    #: Form classes by kind.
    forms: Mapping[str, type[EntryForm]]
    #: A page without it overrides :meth:`find`, :meth:`changed` and :meth:`remove`.
    entries: NamedEntries

    def __init__(self, held: Json) -> None:
        self.settings = held["settings"]
        self.revision = held["revision"]
        self.node_id = held["node_id"]
        self.held = held

    @classmethod
    def register(cls, blueprint: Blueprint, **routes: tuple[str, str]) -> None:
        """Add the views. Each keyword is the name of a view method, with its path and endpoint."""
        for action, (path, endpoint) in routes.items():
            method = "GET" if action in ("index", "edit") else "POST"
            blueprint.add_url_rule(path, endpoint, cls._view(action, endpoint), methods=[method])

    @classmethod
    def _view(cls, action: str, endpoint: str) -> Callable[..., Any]:
        @needs("view" if action == "index" else "administer")
        def view(**arguments: str) -> Any:
            held = call("settings")
            if not held["formed"]:
                return redirect(url_for(".index"), 303 if action == "remove" else 302)
            return getattr(cls(held), action)(**arguments)

        view.__name__ = view.__qualname__ = endpoint  # the host's extensions distinguish views by name
        return view

    def index(self, sent: EntryForm | None = None, code: int = 200, **context: Any) -> Answer:
        """Show the list and a form for each kind. The form that was ``sent`` is open and keeps its input."""
        forms = {
            kind: sent if sent and sent.kind == kind else make(**self.initial()) for kind, make in self.forms.items()
        }
        return self._render(self.endpoint, **self.list_context(forms, sent) | context), code

    def add(self, kind: str = "") -> Answer:
        form = self.forms[kind]()
        return self.index(form, code) if (code := self._save(form)) else self.to_list()

    def edit(self, name: str, kind: str = "") -> Answer:
        kind, data = self.find(name, kind)
        return self._render(self.edit_template, **self.edit_context(self.forms[kind](**self.initial(**data)), name))

    def change(self, name: str, kind: str = "") -> Answer:
        kind, _data = self.find(name, kind)
        form = self.forms[kind]()
        form.entry = name
        if code := self._save(form):
            return self._render(self.edit_template, **self.edit_context(form, name)), code
        return self.to_list()

    def remove(self, name: str) -> Answer:
        return self.save_removal(lambda: self.entries.removed(self.settings, name))

    @abstractmethod
    def list_context(self, forms: Mapping[str, EntryForm], sent: EntryForm | None) -> Json: ...

    def edit_context(self, form: EntryForm, name: str) -> Json:
        return {"form": form, "name": name}

    def find(self, name: str, kind: str) -> tuple[str, Json]:
        """Return an entry's kind and form data, or raise :class:`RequestRefused`."""
        return kind, self.entries.named(self.settings, name)

    def changed(self, form: EntryForm) -> Json:
        """Return the settings with a valid form's input, or raise :class:`ChecksFailed`."""
        return self.entries.saved(self.settings, form.row(), new=not form.entry)

    def check(self, form: EntryForm, wanted: Json) -> list[Finding]:
        """Return the findings that the form shows."""
        return rules.check(model.from_dict(wanted), {self.node_id: ports()})

    def initial(self, **data: Any) -> Json:
        """Return the arguments of a form that ignores the request."""
        return {"formdata": None, "data": {**data, "base_revision": str(self.revision)}}

    def validated(self, form: EntryForm) -> Json | None:
        """Return the settings with a form's input, or None if it is invalid. Findings are attached to the form."""
        try:
            wanted = self.changed(form) if form.validate_on_submit() else None
            return None if wanted is None or form.attach(self.check(form, wanted)) else wanted
        except ChecksFailed as error:
            form.attach(error.findings)
            return None

    def save_removal(self, change: Callable[[], Json]) -> Answer:
        """Save the settings that ``change`` returns, or raise :class:`ClusterError`."""
        demand(form := RevisionForm())
        if form.base_revision.data != str(self.revision):
            raise RequestRefused(_outdated().text, _outdated().remedy)
        say_saved(self._propose(change()), len(self.settings["nodes"]) > 1)
        return self.to_list()

    @classmethod
    def to_list(cls) -> Answer:
        return redirect(url_for(f".{cls.endpoint}"), 303)

    def _propose(self, wanted: Json) -> Json:
        return review.propose(self.held, wanted, url_for(f".{self.endpoint}"))

    def _render(self, template: str, **context: Any) -> str:
        return page(template, held=self.held, action=RevisionForm(**self.initial()), **context)

    def _save(self, form: EntryForm) -> int | None:
        """Save a form. If that fails, attach the reasons and return the HTTP status."""
        if form.base_revision.data != str(self.revision):
            form.base_revision.data = str(self.revision)
            form.attach([_outdated()])
            return 409
        try:
            if (wanted := self.validated(form)) is None:
                return 422
            answer = self._propose(wanted)
        except AgentUnavailable:
            raise
        except ChecksFailed as error:
            form.attach(error.findings)
            return 422
        except ClusterError as error:
            form.attach([Finding(error.code, error.message, error.remedy)])
            return http_status(error)
        for warnings in form.findings.values():
            for warning in warnings:
                show_message(_(joined([warning.text, warning.remedy])), "warn")
        say_saved(answer, len(wanted["nodes"]) > 1)
        return None


def _outdated() -> Finding:
    return Finding("overtaken", _("The settings were changed in the meantime."), _("Check the list, then try again."))
