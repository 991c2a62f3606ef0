"""Releases of the firmware of "Getting started", as wheels with Alembic migrations."""

import zipfile
from collections.abc import Mapping
from pathlib import Path

#: The firmware's file gets its version, its migrations and further models from the wheel.
USE_WHEEL = """
sed -i '/^cluster = /i import release; release.extend(app, db)' /opt/firmware/firmware.py
sed -i 's/"hotel-1.0"/release.VERSION/' /opt/firmware/firmware.py
"""
_PACKAGE = """
import flask_migrate

VERSION = "hotel-{version}.0"

def extend(app, db):
    flask_migrate.Migrate(app, db, directory=__path__[0])
    exec({declarations!r})
"""
_ENVIRONMENT = """
from alembic import context
from flask import current_app

with current_app.extensions["migrate"].db.engine.connect() as connection:
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
"""


def build_firmware(directory: Path, version: int, declarations: str, revisions: Mapping[str, str]) -> Path:
    """Build a release's wheel.

    :param declarations: Python code that extends ``app`` and ``db``.
    :param revisions: the code of each migration, by its revision, in their order.
    """
    info = f"firmware-{version}.0.dist-info"
    files = {
        "release/__init__.py": _PACKAGE.format(version=version, declarations=declarations),
        "release/env.py": _ENVIRONMENT,
        "release/alembic.ini": "[alembic]\n",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: firmware\nVersion: {version}.0\n"
        "Requires-Dist: flask-migrate\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    for before, (revision, code) in zip([None, *revisions], revisions.items(), strict=False):
        head = f"import sqlalchemy as sa\nfrom alembic import op\nrevision, down_revision = {revision!r}, {before!r}\n"
        files[f"release/versions/{revision}.py"] = head + code
    files[f"{info}/RECORD"] = "".join(f"{name},,\n" for name in (*files, f"{info}/RECORD"))
    wheel = directory / f"firmware-{version}.0-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    return wheel
