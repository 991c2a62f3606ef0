"""Imports point down only: assembly, then features, then the core. Imports inside functions count, too."""

import graphlib
import re
from collections import defaultdict

import pytest

from flask_hsmx_cluster.features import FEATURES
from tests.support.imports import MODULES, PACKAGE, list_imports

#: The folders of the core, from the lowest to the highest.
CORE = ("i18n", "linux", "decision", "settings", "rpc", "health", "store", "heartbeat", "node", "web", "cli")
#: Public modules that every layer may import.
GROUND = ("errors", "models", "signals", "version")
#: A feature may have parts that are listed as features of their own, such as ``replication.quarantine``.
FEATURE_FOLDERS = tuple(dict.fromkeys(feature.partition(".")[0] for feature in FEATURES))
IMPORTS = sorted(
    (module, imported) for module in MODULES for imported in list_imports(module, lazy=True) if imported in MODULES
)


def get_folder(module):
    return module.partition(".")[0]


def is_core(module):
    return get_folder(module) in ("core", *GROUND)


def is_feature(module):
    """Return whether a module belongs to a feature. Programs for ``python -m`` do not: they may load any feature."""
    is_program = module.endswith(".__main__") or module == "network.announce"
    return get_folder(module) in FEATURE_FOLDERS and not is_program


def test_core_package_imports_neither_features_nor_the_modules_that_wire_them_together():
    assert [pair for pair in IMPORTS if is_core(pair[0]) and not is_core(pair[1])] == []


def test_each_core_subpackage_imports_only_lower_layers():
    assert {path.parent.name for path in PACKAGE.glob("core/*/__init__.py")} == set(CORE)
    floors = {module: CORE.index(module.split(".")[1]) for module in MODULES if re.match(r"core\.\w+\.", module)}
    assert [(a, b) for a, b in IMPORTS if a in floors and floors.get(b, 0) > floors[a]] == []


def test_a_feature_imports_only_the_core_and_the_features_before_it():
    for module, imported in IMPORTS:
        if is_feature(module) and not is_core(imported):
            allowed = FEATURE_FOLDERS[: FEATURE_FOLDERS.index(get_folder(module)) + 1]
            assert get_folder(imported) in allowed, f"{module} imports {imported}"


def test_the_parts_of_the_assembly_import_each_other_in_one_direction():
    order = ("testing", "cli", "installation", "extension", "web", "entry_point")
    folders = {(get_folder(module), get_folder(imported)) for module, imported in IMPORTS}
    assert [(a, b) for a, b in folders if a in order and b in order[: order.index(a)]] == []


def test_no_two_subpackages_import_each_other():
    """Sibling folders form no import cycle, at any depth."""
    graph = defaultdict(set)
    for module, imported in IMPORTS:
        source = module.split(".")[:-1]
        target = imported.split(".")[:-1]
        depth = next(
            (depth for depth, pair in enumerate(zip(source, target, strict=False), 1) if len(set(pair)) > 1), 0
        )
        if depth:
            graph["/".join(source[:depth])].add("/".join(target[:depth]))
    assert {"replication", "replication/quarantine", "core/node"} <= graph.keys()
    graphlib.TopologicalSorter(graph).prepare()  # raises CycleError, which names the folders


@pytest.mark.parametrize("feature", ["rehearsal"])
def test_leaf_feature_is_imported_by_no_other_module(feature):
    assert [pair for pair in IMPORTS if get_folder(pair[1]) == feature != get_folder(pair[0])] == []


def test_only_the_simulated_pair_imports_itself_and_only_its_fixtures_import_pytest():
    assert [pair for pair in IMPORTS if get_folder(pair[1]) == "testing" != get_folder(pair[0])] == []
    assert [module for module in MODULES if "<pytest>" in list_imports(module, lazy=True)] == ["testing.fixtures"]
