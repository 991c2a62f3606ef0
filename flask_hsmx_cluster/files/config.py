"""The host app's declaration of the directories to replicate ("trees"), and the rules that follow from it.

The web app, the agent and the files worker all use it to validate paths, exclude names.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from itertools import permutations
from typing import Annotated, Literal

from ..core.i18n.sentence import Sentence
from ..core.values import OMIT_DEFAULT, REQUIRED, Json, JsonConfig
from ..errors import ClusterError, ConfigError

#: Directories for rsync's temporary files, and for complete files that wait to be renamed.
TEMPORARY = ".hsmx-temp"
STAGING = ".hsmx-staging"
#: rsync moves replaced and deleted files here. The name ends in ``.bak``, so it is never replicated.
HOLDING = ".hsmx-displaced.bak"
#: Files that the active gateway fetches after a failover wait in this directory until they are moved into place.
FETCHED = ".hsmx-fetched.bak"
_OWN_DIRECTORIES = (TEMPORARY, STAGING, HOLDING, FETCHED)
#: The archives of all trees, below the agent's state directory.
ARCHIVES = "files/aside"
#: Backups, certificates with their keys, and the licence belong to one gateway. Only a tree's ``include`` copies them.
ALWAYS_EXCLUDED = (
    "backup",
    "backups",
    "*.backup",
    "*.bak",
    "*.bkp",
    "*.pem",
    "*.key",
    "*.crt",
    "*.cer",
    "*.der",
    "*.csr",
    "*.p7b",
    "*.p12",
    "*.pfx",
    "*.jks",
    "ssl",
    "tls",
    "certs",
    "letsencrypt",
    "id_rsa*",
    "id_ed25519*",
    "id_ecdsa*",
    ".ssh",
    "*.lic",
    "*.licence",
    "*.license",
    "lost+found",
)
#: These names are as likely a guest's driving licence or gift certificate as the gateway's own. A path with one of
#: them is *restricted*: it is replicated only if it is an *upload*, which is a picture or a PDF.
UPLOADS_ONLY = ("licence", "license", "licence.*", "license.*", "certificates")
_UPLOADS = ("*.jpg", "*.jpeg", "*.png", "*.gif", "*.webp", "*.heic", "*.pdf")
#: The maximum number of replicated directories, and of the patterns in each of a directory's lists.
MAX_TREES = 16
MAX_PATTERNS = 100
#: Socket on which the files worker receives role changes, relative to the state directory.
STEPS_SOCKET = "files/steps"
#: The file in which :mod:`.own_changes` keeps its record, in the same directory as that socket.
DIGESTS_FILE = "digests.json"
#: Default and maximum of the file size limit, in MB.
FILE_MB = 1024
MAX_FILE_MB = 1024 * 1024
#: These directories belong to one gateway or to the system. A replicated directory must not be or contain one.
_SYSTEM_DIRECTORIES = (
    "/",
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/proc",
    "/root",
    "/run",
    "/sbin",
    "/sys",
    "/usr",
    "/var",
)
#: A replicated directory must not lie inside any of these directories.
_FORBIDDEN_PARENTS = ("/boot", "/dev", "/proc", "/run", "/sys")
#: Characters with a special meaning in rsync's configuration.
_SPECIAL = re.compile(r"[%#;\\\"]")
#: If a changed path is longer than this, or there are more paths than this, the peer scans the whole directory.
MAX_PATH = 1000
MAX_PATHS = 200
#: The maximum number of links in a tree that are compared with the peer's. Further links count as missing on the peer.
MAX_LINKS = 200
Transport = Literal["ssh", "rsync"]
#: Before this firmware version, a firewall may allow only rsync (873/tcp) from the peer, and no ssh (22/tcp).
FIRST_WITH_SSH = (5, 2, 3)


def find_exclusion_pattern_problem(pattern: object) -> str:
    """Return the problem with an exclusion pattern; empty if it is valid.

    A pattern matches the name of a file or directory at any depth, ignoring case; ``*`` and ``?`` are wildcards.
    Excluding a directory excludes its content. The sender enforces exclusions, in rsync and in its own scan alike.
    The receiver leaves its own files with such names untouched.
    """
    if not isinstance(pattern, str) or not pattern.isprintable() or not 0 < len(pattern) <= 200:
        return "must be printable and have 1 to 200 characters"
    if pattern != pattern.strip() or re.search(r"[\[\]\\/]", pattern):
        return "must be a name with the wildcards * and ?, without brackets, slashes, or spaces at either end"
    if "**" in pattern or pattern in (".", ".."):
        return "is not a valid name"
    return ""


def render_exclude_rules(patterns: Iterable[str], include: Sequence[str] = ()) -> str:
    """Return the text of a file for rsync's option ``exclude-from``.

    The first rule that matches decides, so rules for single paths must precede these.
    """
    rules = (
        *(f"- {pattern}" for pattern in (*_OWN_DIRECTORIES, *patterns)),
        *(f"+ {pattern}" for pattern in include),
        *(f"- {pattern}" for pattern in ALWAYS_EXCLUDED),
        *(f"+ {pattern}" for pattern in ("*/", *_UPLOADS)),
        *(f"+ {pattern}/**" for pattern in _select_restricted(include)),
        *(f"- {pattern}{below}" for pattern in UPLOADS_ONLY for below in ("", "/**")),
    )
    return "".join(f"{_make_case_insensitive(rule)}\n" for rule in rules)


def render_path_filter_rules(paths: Iterable[bytes], kind: bytes = b"-") -> bytes:
    """Return rsync filter rules for individual paths that are not copied, such as links.

    :param kind: ``-`` keeps the sender from sending the paths; ``P`` keeps the receiver from deleting them.
    """
    return b"".join(b"%b /%b\n" % (kind, _escape_path_for_rsync(path)) for path in sorted(paths))


def compile_exclusions(patterns: Iterable[str], include: Sequence[str] = ()) -> re.Pattern[bytes]:
    """Return a regular expression that fully matches each excluded name. See also :func:`is_local_file`."""
    parts = _join_patterns((*_OWN_DIRECTORIES, *patterns)), _join_patterns(include), _join_patterns(ALWAYS_EXCLUDED)
    return re.compile(rb"%b|(?!(?:%b)\Z)(?:%b)" % parts, re.IGNORECASE | re.DOTALL)


def compile_intended_exclusions(patterns: Iterable[str]) -> re.Pattern[bytes]:
    """Return a regular expression for the names that the host excludes, and those of the cluster's own directories."""
    return re.compile(_join_patterns((*patterns, *_OWN_DIRECTORIES)), re.IGNORECASE | re.DOTALL)


def _join_patterns(patterns: Iterable[str]) -> bytes:
    wild = {"*": b".*", "?": b"."}
    return b"|".join(
        b"".join(wild.get(character) or re.escape(os.fsencode(character)) for character in pattern)
        for pattern in patterns
    )


_RESTRICTED_PATH = re.compile(b"(?:^|/)(?:%b)(?:/|\\Z)" % _join_patterns(UPLOADS_ONLY), re.IGNORECASE | re.DOTALL)
_UPLOAD_PATH = re.compile(_join_patterns(_UPLOADS), re.IGNORECASE | re.DOTALL)


def is_restricted(path: bytes) -> bool:
    """Return whether a path in a tree has one of the names in :data:`UPLOADS_ONLY`, at any depth."""
    return _RESTRICTED_PATH.search(path) is not None


def is_local_file(path: bytes, include: Sequence[str]) -> bool:
    """Return whether a file stays on its gateway, because its path is restricted and it is no upload.

    :param include: may name the file, or the restricted folder that holds it.
    """
    if not is_restricted(path) or _UPLOAD_PATH.fullmatch(path):
        return False
    *folders, name = path.split(b"/")
    return not _matches(name, include) and not any(_matches(each, _select_restricted(include)) for each in folders)


def _select_restricted(patterns: Iterable[str]) -> list[str]:
    """Only its exact name lifts a folder's restriction, because the gateway's keys may lie there."""
    return [each for each in patterns if is_restricted(os.fsencode(each)) and not {"*", "?"} & set(each)]


def _matches(name: bytes, patterns: Iterable[str]) -> bool:
    return re.fullmatch(_join_patterns(patterns), name, re.IGNORECASE | re.DOTALL) is not None


def list_parents(path: bytes) -> Iterator[bytes]:
    """Yield the directories above a relative path, the nearest first."""
    while path := os.path.dirname(path):
        yield path


def select_outermost(paths: set[bytes]) -> set[bytes]:
    """Return those paths that lie inside none of the others."""
    return {path for path in paths if paths.isdisjoint(list_parents(path))}


def _escape_path_for_rsync(path: bytes) -> bytes:
    """Return an rsync pattern for one path. A rule cannot contain a line break, so ``?`` replaces it."""
    if re.search(rb"[*?[\r\n]", path):  # rsync treats a backslash as an escape only if there are wildcards
        path = re.sub(rb"[*?[\\]", rb"\\\g<0>", path)
    return re.sub(rb"[\r\n]", b"?", path)


def _make_case_insensitive(pattern: str) -> str:
    return "".join(f"[{char.lower()}{char.upper()}]" if char.isascii() and char.isalpha() else char for char in pattern)


@dataclass(frozen=True)
class Tree:
    """A directory that is replicated from the active gateway to the passive one.

    :param name: the tree's name, which must be the same on both gateways.
    :param path: the absolute path of the directory, which may differ between the gateways.
    :param exclude: patterns of excluded names, in addition to :data:`ALWAYS_EXCLUDED`.
    :param file_mb: the size limit in MB. Larger files are not copied.
    :param include: patterns of names that are copied although the built-in lists leave them out. ``exclude`` wins.
    """

    name: str
    path: str
    exclude: tuple[str, ...] = ()
    file_mb: int = FILE_MB
    include: Annotated[tuple[str, ...], OMIT_DEFAULT] = ()

    def __post_init__(self) -> None:
        if not isinstance(self.name, str) or not re.fullmatch("[a-z0-9][a-z0-9_-]{0,31}", self.name, re.ASCII):
            raise self._build_config_error(
                "its name must have at most 32 lower-case letters, digits, - and _", "For example portal."
            )
        if self.name == "global":  # rsyncd.conf reserves this section name
            raise self._build_config_error("this name is reserved", "Choose another one.")
        self._check_path()
        self._check_patterns("exclude", self.exclude, "*.tmp")
        self._check_patterns("include", self.include, "talk.key")
        if type(self.file_mb) is not int or not 1 <= self.file_mb <= MAX_FILE_MB:
            raise self._build_config_error(f"file_mb must be a whole number from 1 to {MAX_FILE_MB}", "It is in MB.")

    def resolved(self) -> Tree:
        """Return the tree with the symlinks in its path resolved, because rsync follows no symlink of another user.

        :raises ClusterError: a link leads to a place that cannot be replicated.
        """
        return _ResolvedTree(self.name, os.path.realpath(self.path), self.exclude, self.file_mb, self.include)

    def is_included(self, name: bytes) -> bool:
        return _matches(name, self.include)

    def _check_patterns(self, key: str, patterns: object, example: str) -> None:
        if not isinstance(patterns, tuple) or len(patterns) > MAX_PATTERNS:
            raise self._build_config_error(
                f"{key} must be a list of at most {MAX_PATTERNS} names", f"For example ['{example}']."
            )
        for pattern in patterns:
            if problem := find_exclusion_pattern_problem(pattern):
                raise self._build_config_error(f"{key}: {pattern!r:.60} {problem}", f"For example {example}")

    def _check_path(self) -> None:
        path = self.path
        if not isinstance(path, str) or not path.startswith("/") or not path.isprintable() or len(path) > 1000:
            raise self._build_config_error(
                "path must be an absolute path of printable characters", "For example /srv/portal."
            )
        if path != "/" and any(part in ("", ".", "..") for part in path[1:].split("/")):
            raise self._build_config_error(
                "path must be written without //, . and .., and not end with a slash", "Correct it."
            )
        if _SPECIAL.search(path):
            raise self._build_config_error(
                "path must not contain % # ; \\ or a quotation mark", "Choose another directory."
            )
        if path in _SYSTEM_DIRECTORIES or any(path.startswith(f"{root}/") for root in _FORBIDDEN_PARENTS):
            raise self._build_config_error(
                f"{path} is a system directory", "Declare only the directory with the firmware's files."
            )
        never = compile_exclusions(UPLOADS_ONLY)
        for part in path.split("/"):
            if never.fullmatch(os.fsencode(part)):
                raise self._build_config_error(
                    f"directories named {part} are never replicated",
                    "Data backups, certificates and the licence belong to one gateway. Choose another directory.",
                )

    def _build_config_error(self, problem: str, remedy: str) -> ConfigError:
        return ConfigError(f"Files {self.name!r:.60}: {problem}.", remedy)


class _ResolvedTree(Tree):
    """A directory tree whose symlinks are already resolved.

    The path is not resolved again, so that a symlink created later cannot bypass the path checks.
    """

    def resolved(self) -> Tree:
        return self

    def _check_path(self) -> None:
        path = self.path
        if path in _SYSTEM_DIRECTORIES or _SPECIAL.search(path) or not path.isprintable() or path != path.strip():
            raise build_symlink_target_error(self)


def build_symlink_target_error(tree: Tree) -> ClusterError:
    """Return the error for a tree whose real path cannot be replicated."""
    return ClusterError(
        Sentence(
            "Directory %(name)s leads to %(path)s, which cannot be replicated.", name=tree.name, path=ascii(tree.path)
        ),
        Sentence("Point the link to a directory that holds only these files."),
    )


def is_inside_directory(path: str, directory: str) -> bool:
    """Return whether a path equals a directory or lies inside that directory."""
    return f"{path}/".startswith(f"{directory}/")


def is_system_path(path: str) -> bool:
    """Return whether a path belongs to the operating system, and therefore exists on both gateways."""
    return any(
        is_inside_directory(path, directory)
        for directory in _SYSTEM_DIRECTORIES
        if directory not in ("/", "/root", "/var")
    )


@dataclass(frozen=True)
class Files(JsonConfig):
    """The firmware's configuration of file synchronisation.

    :param ssh_port: TCP port of the system's sshd on both gateways.
    :param ssh_host_key: the public host key of this gateway's sshd.
    :param rsync_port: TCP port of the rsync daemon.
    :param every_s: the interval between two full passes, in seconds.
    :param uses_daemon: files travel over the rsync daemon even if ssh could connect.
    """

    UNREADABLE = "The declared directories cannot be read"
    refuses_unknown_keys = True

    trees: Annotated[tuple[Annotated[Tree, parse_tree], ...], REQUIRED] = ()
    ssh_port: int = 22
    ssh_host_key: str = "/etc/ssh/ssh_host_ed25519_key.pub"
    rsync_port: int = 873
    every_s: int = 60
    uses_daemon: Annotated[bool, OMIT_DEFAULT] = False

    def __post_init__(self) -> None:
        check_tree_conflicts(self.trees)


def parse_tree(data: object) -> Tree:
    """Parse a replicated directory from the host app's declaration.

    :raises ConfigError: the declaration is invalid; the message names the field.
    """
    if not isinstance(data, Mapping):
        raise ConfigError(f"Files: {data!r:.60} is not a mapping.", "Use a dict with name and path.")
    known = {field.name for field in fields(Tree)}
    for name in data:
        if name not in known:
            raise ConfigError(f"Files: unknown field {name!r:.40}.", f"Use {', '.join(sorted(known))}.")
    for name in ("name", "path"):
        if name not in data:
            raise ConfigError(f"Files {data.get('name', '')!r:.60}: {name} is missing.", "Add it.")
    values: Json = {key: tuple(value) if isinstance(value, list) else value for key, value in data.items()}
    return Tree(**values)


def check_tree_conflicts(trees: tuple[Tree, ...]) -> None:
    """Check that the replicated directories do not conflict with each other.

    :raises ConfigError: the directories cannot be declared together.
    """
    if len(trees) > MAX_TREES:
        raise ConfigError(
            f"Files: more than {MAX_TREES} directories are declared.", "Declare a common parent directory."
        )
    names = [tree.name for tree in trees]
    for name in sorted(name for name in set(names) if names.count(name) > 1):
        raise ConfigError(f"Files: {name} is declared twice.", "Give each directory its own name.")
    for outer, other in permutations(trees, 2):
        if is_inside_directory(other.path, outer.path):
            raise ConfigError(
                f"Files: {other.path} ({other.name}) is inside {outer.path} ({outer.name}).", "Declare one of the two."
            )


def is_safe_relative_path(path: object) -> bool:
    """Return whether a path from the peer is relative, canonical, and stays inside its tree."""
    if not isinstance(path, str) or not 0 < len(path) <= MAX_PATH or "\0" in path:
        return False
    try:
        path.encode()
    except UnicodeEncodeError:
        return False
    return all(part not in ("", ".", "..") for part in path.split("/"))


def select_changed_paths_for_peer(paths: set[bytes] | None) -> list[str] | None:
    """Return the changed paths to send to the peer, or None if the peer must scan the whole tree."""
    if paths is None or len(paths) > MAX_PATHS:
        return None
    texts = [path.decode(errors="surrogateescape") for path in sorted(paths)]
    return texts if all(map(is_safe_relative_path, texts)) else None


def allows_daemon(firmwares: Iterable[str]) -> bool:
    """Return whether these versions may fall back on the rsync daemon. An unreadable one counts as new."""
    return any((parse_version_numbers(version) or FIRST_WITH_SSH) < FIRST_WITH_SSH for version in firmwares)


def parse_version_numbers(firmware: str) -> tuple[int, ...]:
    """Return the numbers that a version begins with, ``(5, 2, 3)`` for ``v5.2.03-beta``; empty where there are none."""
    match = re.match(r"\s*[vV]?([0-9]{1,9}(?:\.[0-9]{1,9})*)", firmware, re.ASCII)
    return tuple(map(int, match[1].split("."))) if match else ()


def read_files_config(text: str) -> Files:
    """Return the file synchronisation's settings from the agent's configuration; the defaults if it has none."""
    return Files.from_json(text) if text else Files()
