"""Renders a page in the host's layout, and keeps the names of the two apart.

Jinja gives a page and the layout that it extends one namespace. Suppose that both use the name ``status``::

    the host's layout   {% set status = "Open" %} <nav>{{ status }}</nav> {% block content %}{% endblock %}
    our page            {% block hsmx_content %}{{ status.node.name }}{% endblock %}
    our view            render_page("settings", status=agent_status)

With plain ``render_template``, our page would get "Open". If the host's ``status`` came from a context processor
instead, its menu would show ours. Here each gets its own, in three steps:

1. Before rendering, :func:`_add_page_variables` adds our names, and saves the host's values that they hide.
2. Before the layout runs, ``_page.html`` calls ``hsmx_isolate()``, which is :func:`_bind_blocks_to_page_variables`.
   It remembers our names, and puts the host's values back.
3. The layout's block ``content`` calls our blocks ``hsmx_*``, which run in a new context with the remembered names.

Only those blocks have the page's names, so a page defines its macros inside them. The *common names*, such as ``_``,
are ours in every template under ``hsmx_cluster/``. Any other template gets only those that the host has not defined.
"""

from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from html import escape
from typing import Any

from flask import Blueprint, Flask, before_render_template, render_template
from jinja2 import Template, pass_context
from jinja2.runtime import Context, TemplateReference

from ..i18n.sentence import Sentence
from ..i18n.translate import gettext as _
from .state import warn_once

#: Optional variables of our templates. A host variable that happens to have one of these names must not reach them.
OPTIONAL_NAMES = frozenset(
    ("checklist", "ending", "first", "heading", "interface_notes", "overtaken", "section", "strip_only", "unmatched")
)
_FOLDER = "hsmx_cluster/"
#: Each context processor puts its common names under a key with this prefix.
_COMMON = "hsmx_common:"

Block = Callable[[Context], Iterator[str]]


def register(app: Flask) -> None:
    """Set up the app so that :func:`render_page` can render the extension's pages inside the host's layout."""
    before_render_template.connect(_add_page_variables, app)


def add_template_names(blueprint: Blueprint, build: Callable[[], Mapping[str, object]]) -> None:
    """Give common names to our templates. A plain context processor would replace the host's in its error pages."""

    @blueprint.context_processor
    def add_names() -> dict[str, object]:
        names = dict(build())
        prefixed = {name: names.pop(name) for name in list(names) if name.startswith("hsmx")}
        return {**prefixed, _COMMON + build.__module__: names}


def render_page(template: str, /, **names: Any) -> str:
    """Render a template that extends the layout. If the layout leaves the content out, say so in its place."""
    empty_layouts: set[str] = set()
    page = render_template(f"{_FOLDER}{template}.html", hsmx_names=names, hsmx_empty_layouts=empty_layouts)
    if not empty_layouts:
        return page
    cause = Sentence(
        "This page is empty, because the layout %(layout)s does not show the block `content`. Add that block to it, "
        "or name another layout in HSMX_CLUSTER_BASE_TEMPLATE.",
        layout=empty_layouts.pop(),
    )
    warn_once(cause)
    before, end, after = page.partition("</body>")
    return f'{before}<p role="alert">{escape(_(cause))}</p>{end}{after}'


def _add_page_variables(app: Flask, template: Template, context: dict[str, Any], **_extra: Any) -> None:
    """Add the page's template variables after the host's context processors have run.

    Host variables of the same name are saved first.
    """
    is_ours = str(template.name).startswith(_FOLDER)
    common = dict(ChainMap(*(context.pop(key) for key in list(context) if str(key).startswith(_COMMON))))
    if not is_ours and not common:
        return
    names = common | context.get("hsmx_names", {})
    host_names = ChainMap(context, app.jinja_env.globals)
    hidden = {name: host_names[name] for name in names if host_names.get(name, names[name]) is not names[name]}
    context.update(names if is_ours else names | hidden)
    if str(context.get("hsmx_base")).startswith(_FOLDER):  # Our own layout needs our common names.
        hidden = {name: value for name, value in hidden.items() if name not in common}
    context.update(
        hsmx_names=names, hsmx_common=common, hsmx_hidden=hidden, hsmx_isolate=_bind_blocks_to_page_variables
    )


@pass_context
def _bind_blocks_to_page_variables(context: Context) -> Callable[..., TemplateReference]:
    """Return a function that binds the page's template blocks to the page's own variables.

    Call that function before the layout is rendered.
    """
    page_names = _drop_optional_template_variables(context.get_all()) | context["hsmx_names"] | context.vars
    context.vars.update(context["hsmx_hidden"])
    # An overridden page may fill a block of the layout, such as ``title``. It needs our common names there too.
    if contested := {name: page_names[name] for name in context["hsmx_common"] if name in context["hsmx_hidden"]}:
        inherited = context.environment.get_template(context["hsmx_base"]).blocks
        for name, chain in context.blocks.items():
            own = [block for block in chain if block is not inherited.get(name)]
            if own and not name.startswith("hsmx_"):
                chain.insert(0, partial(_render_with_names, contested, name, own))
    if "content" in context.blocks:  # the host's version of a page may fill another block
        _watch_content(context)

    @pass_context
    def blocks(layout: Context) -> TemplateReference:
        # A template that the host has overridden may use the macros of the host's layout.
        names = _drop_optional_template_variables(layout.get_all()) | page_names
        isolated = layout.environment.get_template(str(layout.name)).new_context(names, shared=True)
        isolated.blocks.update(layout.blocks)
        return TemplateReference(isolated)

    return blocks


def _watch_content(context: Context) -> None:
    """Count the layout as empty until it renders ``content``. Its source cannot tell, as it may extend any template."""
    empty_layouts: set[str] = context.get("hsmx_empty_layouts", set())
    empty_layouts.add(context["hsmx_base"])
    content = context.blocks["content"][0]

    def render(layout: Context) -> Iterator[str]:
        empty_layouts.clear()
        return content(layout)

    context.blocks["content"].insert(0, render)


def _render_with_names(names: dict[str, Any], name: str, own: list[Block], layout: Context) -> Iterator[str]:
    """Render a page's version of a layout's block, such as ``title``. Its ``super()`` has the layout's names again."""
    page = layout.derived(names)
    chain = layout.blocks[name]
    inherited = chain[chain.index(own[-1]) + 1 :]
    page.blocks[name] = [*own, lambda _page: inherited[0](layout)] if inherited else own
    return own[0](page)


def _drop_optional_template_variables(names: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in names.items() if name not in OPTIONAL_NAMES}
