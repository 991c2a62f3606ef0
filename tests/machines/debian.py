"""The bare Debian system that every machine begins with, made once by debootstrap and kept."""

import fcntl
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.machines.site import CACHE, PROXY

CODENAMES = {"12": "bookworm", "13": "trixie"}


def bare_system(version: str) -> Path:
    """The root directory of a bare Debian: nothing is ever written into it again."""
    codename = CODENAMES[version]
    root = CACHE / codename
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{codename}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            _make(codename, root)
    return root


def _make(codename: str, root: Path) -> None:
    packages = CACHE / "deb"
    unfinished = CACHE / f"{codename}.unfinished"
    packages.mkdir(exist_ok=True)
    shutil.rmtree(unfinished, ignore_errors=True)
    mirrors = registries()
    # In memory: dpkg waits for the disk after each file, which takes minutes.
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        bare = Path(memory, "bare")
        command = ["debootstrap", f"--cache-dir={packages}", "--include=dbus", codename, bare, mirrors["Debian"]]
        subprocess.run(command, check=True, stdout=sys.stderr)
        configure(bare, codename, mirrors)
        subprocess.run(["cp", "-a", bare, unfinished], check=True)
    unfinished.rename(root)


def registries() -> dict[str, str]:
    """Where this machine has Debian's packages from: the main and the security archive."""
    command = ["apt-get", "indextargets", "--format", "$(LABEL) $(REPO_URI)", "Created-By: Packages", "Origin: Debian"]
    lines = subprocess.run(command, check=True, capture_output=True, text=True).stdout.split("\n")
    mirrors = dict(line.split() for line in lines if line.startswith("Debian"))
    if "Debian" not in mirrors:
        raise SystemExit("Run apt-get update first: from there the machines know where Debian's packages are.")
    return mirrors


def configure(root: Path, codename: str, mirrors: dict[str, str]) -> None:
    """What the installer of a real machine asks for: where packages come from. All else is left to the manual."""
    sources = [f"deb {mirrors['Debian']} {suite} main" for suite in (codename, f"{codename}-updates")]
    if "Debian-Security" in mirrors:
        sources.append(f"deb {mirrors['Debian-Security']} {codename}-security main")
    (root / "etc/apt/sources.list").write_text("\n".join(sources) + "\n")
    (root / "etc/apt/apt.conf.d/01proxy").write_text(f'Acquire::http::Proxy "{PROXY}";\n')
    (root / "etc/dpkg/dpkg.cfg.d/unsafe-io").write_text("force-unsafe-io\n")
    pip = ["[global]", f"proxy = {PROXY}", "disable-pip-version-check = true", "root-user-action = ignore"]
    settings = subprocess.run([sys.executable, "-m", "pip", "config", "list"], capture_output=True, text=True).stdout
    for line in settings.split("\n"):
        name, _, value = line.partition("=")
        name = name.rpartition(".")[2]
        value = value.strip("'")
        if name == "index-url" and value.startswith("https:"):
            pip.append(f"index-url = {value}")
        if name == "cert" and not any(known.startswith("cert") for known in pip):
            shutil.copy(value, root / "etc/registries.pem")
            pip.append("cert = /etc/registries.pem")
    (root / "etc/pip.conf").write_text("\n".join(pip) + "\n")
    (root / "etc/machine-id").write_text("")  # each machine makes its own
    (root / "var/lib/dbus/machine-id").unlink(missing_ok=True)
