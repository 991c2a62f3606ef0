"""Lets an agent ask its questions and raise its warnings within seconds, and not after minutes."""

import importlib
import sys

_SOONER = {
    "flask_hsmx_cluster.sharing": {"UNDECIDED_DELAY_S": 0.5, "INTERVAL_S": 1.0},
    "flask_hsmx_cluster.replication.definitions": {"ALARM_DELAY_S": 0.5, "INTERVAL_S": 2.0},
}

if "flask_hsmx_cluster.agent" in sys.orig_argv:
    importlib.import_module("flask_hsmx_cluster.sharing.agent")
    importlib.import_module("flask_hsmx_cluster.replication.definitions.manager")
    for package, waits in _SOONER.items():  # each version has them in other modules
        for names in [vars(module) for name, module in sys.modules.items() if name.startswith(package)]:
            names.update({name: seconds for name, seconds in waits.items() if name in names})
