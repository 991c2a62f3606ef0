"""Records when the agent's decision core takes each step of a failover. Python runs this file at its start.

The core is wrapped from outside, so that former commits can be profiled too. Each line of the file ``BENCH_STEPS`` has
a time of the monotonic clock and the class name of an event or an effect.
"""

import functools
import os
import re
import sys
import time
from importlib.machinery import PathFinder

_STEPS = re.compile("Carrier|Failover|Handover|Prepare|Services|Promote|Demote|Yield|WritesStopped|Release|Claim")


@functools.cache
def _is_step(kind):
    return bool(_STEPS.search(kind.__name__))


def _record(method, file):
    def recording(core, *arguments):
        at = time.monotonic()
        effects = method(core, *arguments)
        for each in (*arguments[:1], *effects):
            if _is_step(type(each)):
                os.write(file, f"{at} {type(each).__name__}\n".encode())
        return effects

    return recording


class _CoreFinder:
    @staticmethod
    def find_spec(name, path, _target=None):
        if not name.endswith(".decision.core"):
            return None
        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module

        def execute_and_wrap(module):
            execute(module)
            file = os.open(os.environ["BENCH_STEPS"], os.O_WRONLY | os.O_APPEND)
            module.Core.handle = _record(module.Core.handle, file)
            module.Core.wake = _record(module.Core.wake, file)

        spec.loader.exec_module = execute_and_wrap
        return spec


sys.meta_path.insert(0, _CoreFinder)
