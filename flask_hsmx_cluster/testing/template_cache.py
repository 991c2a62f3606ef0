"""Compiles the extension's templates once for all apps of a test run. That saves half a second in each test."""

from pathlib import Path

from flask import Flask
from jinja2 import BytecodeCache
from jinja2.bccache import Bucket

_PACKAGE = Path(__file__).parents[1]
_bytecode: dict[str, bytes] = {}


class TemplateCache(BytecodeCache):
    """Leaves out the host's templates, because Jinja may compile the results of an app's own filters into them."""

    def get_cache_key(self, name: str, filename: str | None = None) -> str:
        return name if filename and Path(filename).is_relative_to(_PACKAGE) else ""

    def load_bytecode(self, bucket: Bucket) -> None:
        if bucket.key and (bytecode := _bytecode.get(_identify(bucket))):
            bucket.bytecode_from_string(bytecode)

    def dump_bytecode(self, bucket: Bucket) -> None:
        if bucket.key:
            _bytecode[_identify(bucket)] = bucket.bytecode_to_string()


def use_template_cache(app: Flask) -> None:
    """Call this at a request, not before: until then, the host may still change ``app.jinja_options``."""
    if app.jinja_env.bytecode_cache is None:
        app.jinja_env.bytecode_cache = TemplateCache()


def _identify(bucket: Bucket) -> str:
    """Return the template's name with the app's Jinja options, which change the compiled code."""
    jinja = bucket.environment
    escapes = jinja.autoescape(bucket.key) if callable(jinja.autoescape) else jinja.autoescape
    options = {name: value for name, value in vars(jinja).items() if isinstance(value, str | bool)}
    return repr((bucket.key, type(jinja), escapes, options, jinja.finalize, *jinja.extensions))
