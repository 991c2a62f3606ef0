"""Records when the agent's decision core takes each step of a failover. Python runs this file at its start.

The core is wrapped from outside, so that former commits can be profiled too. Each line of the file ``BENCH_STEPS`` has
a time of the monotonic clock and what happened: an event, an effect, or the end of a participant's step.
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


def _record_participant(method, file):
    def recording(orchestrator, executor, stage, step):
        future = method(orchestrator, executor, stage, step)
        if step.startswith("before"):
            name = f"{step}:{type(executor.participant).__name__}"
            future.add_done_callback(lambda _: os.write(file, f"{time.monotonic()} {name}\n".encode()))
        return future

    return recording


def _wrap_core(module, file):
    module.Core.handle = _record(module.Core.handle, file)
    module.Core.wake = _record(module.Core.wake, file)


def _wrap_orchestrator(module, file):
    if hasattr(module.Orchestrator, "_submit_step"):  # 0.2.0 has another name
        module.Orchestrator._submit_step = _record_participant(module.Orchestrator._submit_step, file)


_WRAPPERS = {".decision.core": _wrap_core, ".services.orchestrator": _wrap_orchestrator}


class _Finder:
    @staticmethod
    def find_spec(name, path, _target=None):
        wrap = next((wrap for ending, wrap in _WRAPPERS.items() if name.endswith(ending)), None)
        if wrap is None:
            return None
        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module

        def execute_and_wrap(module):
            execute(module)
            wrap(module, os.open(os.environ["BENCH_STEPS"], os.O_WRONLY | os.O_APPEND))

        spec.loader.exec_module = execute_and_wrap
        return spec


sys.meta_path.insert(0, _Finder)
