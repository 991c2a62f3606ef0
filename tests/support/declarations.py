"""Finds the package's requests and their handlers."""

import importlib
import pkgutil
from functools import cache

import flask_hsmx_cluster


@cache
def import_package():
    """Import every module that is not a program, and return them."""
    names = (module.name for module in pkgutil.walk_packages(flask_hsmx_cluster.__path__, "flask_hsmx_cluster."))
    return [importlib.import_module(name) for name in names if not name.endswith(".__main__")]


def list_request_classes(channel):
    """Return the package's requests that have a base such as ``PeerRequest``."""
    import_package()
    subclasses = channel.__subclasses__()
    for subclass in subclasses:
        subclasses += subclass.__subclasses__()
    return [subclass for subclass in subclasses if subclass.__module__.startswith("flask_hsmx_cluster.")]
