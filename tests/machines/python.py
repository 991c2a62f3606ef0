"""The Python that runs the tests, as a build of its own for the machines. Debian's is too old for a gateway."""

import fcntl
import re
import shutil
import subprocess
import sys
import sysconfig
import zlib
from pathlib import Path

VERSION = sysconfig.get_python_version()
#: Where the machines have it, wherever it lies here.
PREFIX = f"/opt/cpython-{VERSION}"
PYTHON = f"{PREFIX}/bin/python{VERSION}"


def python_layer(system: Path) -> Path:
    """The files that add this Python to a bare Debian. They are made once for each build, and kept."""
    program = Path(sys.executable).resolve()
    build = zlib.crc32(f"{program} {sys.version}".encode())
    root = system.with_name(f"{system.name}-python{VERSION}-{build:08x}")
    with open(f"{root}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            unfinished = Path(f"{root}.unfinished")
            shutil.rmtree(unfinished, ignore_errors=True)
            _copy(program, unfinished, system)
            unfinished.rename(root)
    return root


def _copy(source: Path, root: Path, system: Path) -> None:
    program, lib = root / PYTHON[1:], root / PREFIX[1:] / "lib"
    program.parent.mkdir(parents=True)
    shutil.copy(source, program)
    stdlib = Path(sysconfig.get_path("stdlib"))
    unused = shutil.ignore_patterns("site-packages", "test", "__pycache__", "config-*", "_tkinter*", "sitecustomize.*")
    shutil.copytree(stdlib, lib / stdlib.name, ignore=unused)
    if wheels := sysconfig.get_config_var("WHEEL_PKG_DIR"):  # Debian's build keeps pip there
        shutil.copytree(wheels, root / wheels.lstrip("/"))
    modules = list(lib.glob("*/lib-dynload/*.so"))
    needs = _run("ldd", source, *(stdlib / "lib-dynload" / module.name for module in modules))
    libraries = {Path(path).name: Path(path) for path in re.findall(r"=> (/.+) \(", needs)}
    if _read_glibc_version("/") > _read_glibc_version(system):  # a build from here can't use that system's libraries
        loader = Path(_run("patchelf", "--print-interpreter", source).strip())
        shutil.copy(loader, lib)
        _run("patchelf", "--set-interpreter", f"{PREFIX}/lib/{loader.name}", program)
    else:
        shared = libraries["libc.so.6"].parent
        present = {shared / path.name for path in system.glob("usr/lib/*/*.so*")}
        libraries = {name: path for name, path in libraries.items() if path not in present}
    for path in libraries.values():
        shutil.copy(path, lib)
    _run("patchelf", "--force-rpath", "--set-rpath", "$ORIGIN/../lib", program)
    _run("patchelf", "--force-rpath", "--set-rpath", "$ORIGIN/../..", *modules)
    _run(sys.executable, "-m", "compileall", "-q", "-j0", lib)  # the gateways' users can't write there
    _run("chmod", "-R", "u+w,go=rX", root)


def _read_glibc_version(root: str | Path) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", _run("chroot", root, "getconf", "GNU_LIBC_VERSION"))]


def _run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
