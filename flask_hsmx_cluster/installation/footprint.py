"""What loading the app has left in a process. The checks of the installation judge the app by it."""

import glob
import os
import sys
import sysconfig
from dataclasses import dataclass, field
from pathlib import Path

from flask import Flask

from ..host import scheduled_jobs

_SETTINGS_SUFFIXES = (".py", ".cfg", ".conf", ".json", ".toml", ".yaml", ".yml")


@dataclass(frozen=True)
class Footprint:
    """A process just after it has loaded the app.

    :param variables: its environment, with what the app has added.
    :param root: the directory of the app's package.
    :param settings: the files that the app may have read its settings from.
    :param code: the files of all loaded modules, and the directories in which Python searches for more.
    :param database_url: that of Flask-SQLAlchemy, even if the extension has not been given ``db``.
    :param seats: the locks and addresses that it has won.
    """

    directory: str
    variables: dict[str, str] = field(repr=False)
    root: str
    settings: tuple[str, ...]
    code: tuple[str, ...]
    database_url: str = field(default="", repr=False)
    seats: tuple[str, ...] = ()

    @classmethod
    def take(cls, app: Flask) -> Footprint:
        # An attribute could make a lazy module load.
        modules = [getattr(module, "__dict__", {}) for module in list(sys.modules.values())]
        files = [name for module in modules for name in map(module.get, ("__file__", "__cached__"))]
        code = tuple(os.path.abspath(name) for name in (*files, *sys.path) if isinstance(name, str))
        # Flask reads settings from files that are no modules, and often finds their names in a variable.
        named = [value for value in os.environ.values() if value.startswith("/")]
        instance = sorted(glob.glob(f"{glob.escape(str(app.instance_path))}/*"))
        settings = tuple(name for name in (*instance, *named) if name.endswith(_SETTINGS_SUFFIXES))
        url = str(app.config.get("SQLALCHEMY_DATABASE_URI") or "")
        return cls(
            os.getcwd(), dict(os.environ), str(app.root_path), settings, code, url, scheduled_jobs.list_won_locks()
        )

    def list_own_files(self) -> list[Path]:
        """Return the app's source and settings, without those of libraries."""
        own = ("", find_package(Path(self.root, "__init__.py")))
        sources = [Path(name) for name in self.code if name.endswith(".py")]
        return [*(path for path in sources if find_package(path) in own), *map(Path, self.settings)]


def find_package(file: Path) -> str:
    """Return the installed package that has a file, ``python`` for the standard library, or else nothing."""
    for parent in file.parents:
        if parent.name in ("site-packages", "dist-packages"):
            return file.relative_to(parent).parts[0]
    if file.is_relative_to(Path(__file__).parents[1]):
        return "flask_hsmx_cluster"
    return "python" if file.is_relative_to(sysconfig.get_path("stdlib")) else ""
