"""Renders a page in the host's layout, and keeps the names of the two apart.

Jinja gives a page and its layout one namespace. The layout's imports, macros and variables would hide the page's, and
the page's would hide those of the host's context processors. Only the blocks ``hsmx_*`` have the page's names, so a
page defines its macros inside them.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Callable
from typing import Any

from flask import Flask, before_render_template, render_template
from jinja2 import pass_context
from jinja2.runtime import Context, TemplateReference

#: Optional variables of our templates. A host variable that happens to have one of these names must not reach them.
OPTIONAL_NAMES = frozenset(
    ("checklist", "ending", "first", "heading", "interface_notes", "overtaken", "section", "strip_only", "unmatched")
)


def register(app: Flask) -> None:
    """Set up the app so that :func:`render_page` can render the extension's pages inside the host's layout."""
    before_render_template.connect(_add_page_variables, app)


def render_page(template: str, /, **names: Any) -> str:
    """Render a template that extends the layout."""
    return render_template(f"hsmx_cluster/{template}.html", hsmx_names=names)


def _add_page_variables(app: Flask, context: dict[str, Any], **_extra: Any) -> None:
    """Add the page's template variables after the host's context processors have run.

    Host variables of the same name are saved first.
    """
    names = context.get("hsmx_names", {})
    host_names = ChainMap(context, app.jinja_env.globals)
    hidden = {name: host_names[name] for name in names if name in host_names}
    context.update(names, hsmx_names=names, hsmx_hidden=hidden, hsmx_isolate=_bind_blocks_to_page_variables)


@pass_context
def _bind_blocks_to_page_variables(context: Context) -> Callable[..., TemplateReference]:
    """Return a function that binds the page's template blocks to the page's own variables.

    Call that function before the layout is rendered.
    """
    page_names = _drop_optional_template_variables(context.get_all()) | context["hsmx_names"] | context.vars
    context.vars.update(context["hsmx_hidden"])

    @pass_context
    def blocks(layout: Context) -> TemplateReference:
        # A template that the host has overridden may use the macros of the host's layout.
        names = _drop_optional_template_variables(layout.get_all()) | page_names
        isolated = layout.environment.get_template(str(layout.name)).new_context(names, shared=True)
        isolated.blocks.update(layout.blocks)
        return TemplateReference(isolated)

    return blocks


def _drop_optional_template_variables(names: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in names.items() if name not in OPTIONAL_NAMES}
