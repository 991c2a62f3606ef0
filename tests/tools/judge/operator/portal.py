"""The shared directory, as the app and the web server use it."""

import io
import os
import shutil
import subprocess
import tarfile
from collections.abc import Iterable
from pathlib import Path

from flask_hsmx_cluster.installation.file_access import list_commands
from sample_app.lab import Gateway, LabError
from sample_app.lab.namespace import TIMEOUT_S, run
from sample_app.lab.privileges import AGENT_UID, GROUP, WEB_UID

from .hotel import File

NAME = "portal"
#: Each is a user and its only group. The web server reads by the directory's group.
_APP = WEB_UID, GROUP
_SERVER = 61010, 61010
_UMASK = 0o027
_SAVE = """mkdir -p "$(dirname "$1")"; draft=$(mktemp -p "$(dirname "$1")"); echo "$2" > "$draft"
sleep "$3"; chmod "$4" "$draft"; mv -f "$draft" "$1" """


class Portal:
    """One gateway's directory. A file's content is one line."""

    def __init__(self, gateway: Gateway) -> None:
        self._path = gateway.files / NAME

    def create(self) -> None:
        """Make it anew, and open it as ``setup`` does."""
        shutil.rmtree(self._path)
        self._path.mkdir()
        os.chown(self._path, WEB_UID, _SERVER[1])
        self._path.chmod(0o2750)
        for command in list_commands(self._path, [], str(AGENT_UID), WEB_UID, _UMASK, GROUP):
            run(list(command))

    def save(self, path: str, file: File, pause_s: str) -> None:
        """Write a private draft, and give it its mode and its name after a pause."""
        self._run_as_app(_SAVE, path, file.content, pause_s, "640" if file.server_reads else "600")

    def move(self, old: str, new: str) -> None:
        """Empty folders may be in the way."""
        script = 'mkdir -p "$(dirname "$2")"; [ ! -d "$2" ] || find "$2" -type d -empty -delete; mv -fT "$1" "$2"'
        self._run_as_app(script, old, new)

    def pack(self) -> dict[str, str]:
        """Return the content of each file in the app's archive of the whole directory."""
        with tarfile.open(fileobj=io.BytesIO(self._run_as_app("tar -cf - ."))) as archive:
            files = {each.name.removeprefix("./"): archive.extractfile(each) for each in archive}
            return {path: file.read().decode().strip() for path, file in files.items() if file}

    def read(self) -> dict[str, File]:
        """Return all files but the cluster's own. One that the app can't read has no content."""
        found = (Path(folder, name) for folder, _, names in os.walk(self._path) for name in names)
        paths = [str(path.relative_to(self._path)) for path in found if "/.hsmx-" not in str(path)]
        app, server = (self._read_as(user, paths) if paths else {} for user in (_APP, _SERVER))
        return {path: File(app.get(path, ""), path in server) for path in paths}

    def _read_as(self, user: tuple[int, int], paths: Iterable[str]) -> dict[str, str]:
        lines = self._run(user, "grep", "-sH", "", *paths).stdout.decode().splitlines()
        return dict(line.split(":") for line in lines)

    def _run_as_app(self, script: str, *arguments: str) -> bytes:
        result = self._run(_APP, "sh", "-ec", script, "sh", *arguments)
        if result.returncode:
            raise LabError(result.stderr.decode())
        return result.stdout

    def _run(self, user: tuple[int, int], *command: str) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            command,
            cwd=self._path,
            user=user[0],
            group=user[1],
            extra_groups=[],
            umask=_UMASK,
            capture_output=True,
            timeout=TIMEOUT_S,
        )
