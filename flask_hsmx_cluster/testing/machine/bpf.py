"""An interpreter of classic BPF socket filters."""

from collections.abc import Mapping, Sequence

Program = Sequence[tuple[int, int, int, int]]

#: Where a filter finds the VLAN tag that the kernel has stripped, and whether there was one.
VLAN_TAG = 2**32 - 0x1000 + 44
VLAN_TAG_PRESENT = 2**32 - 0x1000 + 48
_UNTAGGED = {VLAN_TAG: 0, VLAN_TAG_PRESENT: 0}
#: The bytes that each load instruction reads.
_LOADS = {0x20: 4, 0x28: 2, 0x30: 1}


def run_filter(program: Program, packet: bytes, ancillary: Mapping[int, int] = _UNTAGGED) -> bytes:
    """Return what a socket with this filter reads of a packet; nothing if it is dropped."""
    value = 0
    line = 0
    while True:
        code, if_true, if_false, operand = program[line]
        line += 1
        if code in _LOADS:
            if operand in ancillary:
                value = ancillary[operand]
            elif operand + _LOADS[code] <= len(packet):
                value = int.from_bytes(packet[operand : operand + _LOADS[code]])
            else:
                return b""
        elif code == 0x15:
            line += if_true if value == operand else if_false
        elif code == 0x45:
            line += if_true if value & operand else if_false
        elif code == 0x06:
            return packet[:operand]
        else:
            raise ValueError(f"The simulated kernel does not know the BPF instruction {code:#x}. Add it here.")
