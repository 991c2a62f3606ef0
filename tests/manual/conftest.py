"""The app and the fake agent of the web tests."""

from tests.web.conftest import agent, app, compiled, formed, make_app, shared_app, socket_path

__all__ = ["agent", "app", "compiled", "formed", "make_app", "shared_app", "socket_path"]
