"""Which declared directories and files were local, and how many of them a gateway has."""

from dataclasses import replace
from pathlib import Path

import pytest

from flask_hsmx_cluster.files.config import Tree
from flask_hsmx_cluster.sharing import directories
from flask_hsmx_cluster.sharing.directories import DirectoryPart


@pytest.fixture
def films(tmp_path: Path) -> Tree:
    """A shared directory with one shared file, one that is too large, and two that are excluded."""
    (tmp_path / "films" / "cache").mkdir(parents=True)
    for name, size in {"a.txt": 1, "long.mp4": 2 << 20, "cache/b.txt": 1, "c.TMP": 1, "site.key": 1}.items():
        (tmp_path / "films" / name).write_bytes(bytes(size))
    return Tree("films", str(tmp_path / "films"), ("cache", "*.tmp"), file_mb=1)


def find_part(before: Tree, after: Tree) -> DirectoryPart | None:
    return directories.find_kept_parts([directories.record_tree(before)], [after]).get(after.name)


@pytest.mark.parametrize(
    ("change", "files"),
    [({"file_mb": 4000}, 1), ({"exclude": ("cache",)}, 1), ({"exclude": ()}, 2), ({"exclude": (), "file_mb": 2}, 3)],
)
def test_files_that_a_changed_limit_lets_through_stay_local(films: Tree, change: dict[str, object], files: int) -> None:
    part = find_part(films, replace(films, **change))
    assert part and part.shared and (set(part.shared.exclude), part.shared.file_mb) == (set(films.exclude), 1)
    assert directories.measure(part, takes_digest=False).count == files


@pytest.mark.parametrize(
    ("before", "after", "shared", "files"),
    [((), ("site.key",), (), 1), ((), ("license.dat",), (), 1), (("site.key",), ("*.key",), ("site.key",), 1)],
)
def test_files_that_include_begins_to_cover_stay_local(
    films: Tree, before: tuple[str, ...], after: tuple[str, ...], shared: tuple[str, ...], files: int
) -> None:
    for name in ("talk.key", "license.dat"):
        Path(films.path, name).touch()
    narrow, wide = replace(films, include=before), replace(films, include=after)
    part = find_part(narrow, wide)
    assert part and part.shared and part.shared.include == shared
    assert directories.measure(part, takes_digest=False).count == files
    assert directories.digest_declaration(narrow) != directories.digest_declaration(wide)
    assert find_part(wide, narrow) is None


def test_sharing_less_or_under_another_name_keeps_nothing_local(films: Tree) -> None:
    assert find_part(films, replace(films, exclude=("*.log", *films.exclude))) is None
    assert find_part(films, replace(films, name="videos")) is None
    assert find_part(films, replace(films, path=f"{films.path}/trailers")) is None


def test_moved_directory_is_the_same_one_but_its_parent_or_an_excluded_child_was_local(films: Tree) -> None:
    for path in (Path(films.path).parent, Path(films.path, "cache")):
        assert find_part(films, other := replace(films, path=str(path))) == DirectoryPart(other)
    record = directories.record_tree(films)
    moved = replace(films, path=str(Path(films.path).rename(f"{films.path}-2")))
    assert directories.find_kept_parts([record], [moved]) == {}


def test_digest_tells_contents_apart_and_a_missing_directory_has_nothing(films: Tree) -> None:
    part = DirectoryPart(films)
    before = directories.measure(part, takes_digest=True)
    Path(films.path, "a.txt").write_bytes(bytes(1))
    assert directories.measure(part, takes_digest=True).equals(before)
    Path(films.path, "a.txt").write_bytes(b"x")
    assert not directories.measure(part, takes_digest=True).equals(before)
    assert directories.measure(
        DirectoryPart(replace(films, path=f"{films.path}-missing")), takes_digest=True
    ).is_nothing


@pytest.mark.parametrize(
    ("name", "path", "own_path"),
    [
        ("portal", "/data/new-portal", "/srv/www/portal"),
        ("photos", "/data/photos", "/srv/www/photos"),
        ("photos", "/opt/photos", "/opt/photos"),
    ],
)
def test_directory_of_the_peer_is_looked_for_at_this_gateways_path(name: str, path: str, own_path: str) -> None:
    found = directories.translate_path(Tree(name, path), {"portal": "/data/portal"}, {"portal": "/srv/www/portal"})
    assert found.path == own_path
