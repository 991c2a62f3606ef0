"""Machines by hand: complete Debian systems, joined by cables. As root.

python -m tests.machines up a b                 make and boot two bare machines (again: boot those that are off)
python -m tests.machines run a -- ip -br a      a command as root; one word: a shell line; none: stdin
python -m tests.machines put a FILE /root/FILE  copy a file or a directory into a machine
python -m tests.machines off a                  cut its power (`up a` boots it again)
python -m tests.machines unplug a sync          pull a cable: lan, sync, backup or wan; `plug` puts it back
python -m tests.machines copy a b               a new machine b with a copy of a's disk; both are off meanwhile
python -m tests.machines install                follow docs/getting-started.md: a and b become a pair of gateways
python -m tests.machines upgrade                this checkout's package onto both, as docs/upgrading.md says
python -m tests.machines down                   remove all machines of the site
"""

import argparse
import os
import subprocess
import sys
import time
from pathlib import Path

from tests.machines.debian import CODENAMES, bare_system
from tests.machines.machine import Machine, clear
from tests.machines.pair import Pair
from tests.machines.site import Site


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.machines", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument(
        "--site",
        default=os.environ.get("HSMX_MACHINES_SITE", "default"),
        help="a set of machines of your own (or HSMX_MACHINES_SITE)",
    )
    parser.add_argument(
        "--debian",
        default=os.environ.get("HSMX_MACHINES_DEBIAN", "12"),
        choices=CODENAMES,
        help="(or HSMX_MACHINES_DEBIAN)",
    )
    parser.add_argument(
        "action", choices=["up", "run", "put", "off", "unplug", "plug", "copy", "install", "upgrade", "down"]
    )
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    site = Site(options.site)
    arguments = options.arguments
    if options.action == "down":
        clear(site)
        return 0
    if options.action == "install":
        Pair(site, options.debian).install()
        return 0
    if options.action == "upgrade":
        Pair(site, options.debian).upgrade()
        return 0
    if not arguments:
        parser.error("Which machine?")
    machine = Machine(site, arguments[0])
    match options.action:
        case "up":
            begun = time.monotonic()
            system = bare_system(options.debian)
            for name in arguments:
                machine = Machine(site, name)
                machine.start(system)
                print(f"{machine.name}: {machine.address} up after {time.monotonic() - begun:.1f} s")
            print(f"A guest's place: `ip netns exec {site.namespace} ...`")
        case "run":
            command = [word for word in arguments[1:2] if word != "--"] + arguments[2:]
            if len(command) == 1:
                command = ["/bin/bash", "-lc", *command]
            return subprocess.run(machine.shell(*command)).returncode
        case "put":
            machine.put(Path(arguments[1]), arguments[2])
        case "off":
            machine.power_off()
        case "unplug" | "plug":
            site.cable(machine.name, arguments[1], plugged=options.action == "plug")
        case "copy":
            machine.copy_to(Machine(site, arguments[1]))
    return 0


if __name__ == "__main__":
    sys.exit(main())
