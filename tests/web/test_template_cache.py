"""The apps of a test run share compiled templates only where the result is the same."""

from unittest import mock

from jinja2 import Environment, FileSystemLoader, PackageLoader

from flask_hsmx_cluster.testing.template_cache import TemplateCache


def is_compiled_anew(**options):
    jinja = Environment(loader=PackageLoader("flask_hsmx_cluster.core.web"), bytecode_cache=TemplateCache(), **options)
    with mock.patch.object(jinja, "compile", wraps=jinja.compile) as compile_template:
        jinja.get_template("hsmx_cluster/not_saved.html")
    return compile_template.called


def test_a_template_is_compiled_once_for_each_set_of_options():
    options = [{}, {"autoescape": True}, {"trim_blocks": True}]
    assert [is_compiled_anew(**each) for each in options * 2] == [True] * 3 + [False] * 3


def test_a_hosts_template_uses_the_filters_of_each_app(tmp_path):
    (tmp_path / "page.html").write_text("{{ 'Hotel'|brand }}")
    for brand in (str.upper, str.lower):
        jinja = Environment(loader=FileSystemLoader(tmp_path), bytecode_cache=TemplateCache())
        jinja.filters["brand"] = brand
        assert jinja.get_template("page.html").render() == brand("Hotel")
