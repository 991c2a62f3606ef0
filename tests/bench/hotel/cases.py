"""What befalls the hotel."""

#: The active gateway's guest port, or the spare's, passes nothing and keeps its carrier. The role may or may not move.
SILENT_CASES = ("silent", "spare")
#: keepalived advertises on the guest network for these. On the sync cable, it would see only the carrier.
GUEST_NETWORK_CASES = ("copper", *SILENT_CASES)
#: The cases of a group take turns. The groups are measured one after the other, and share no hotel.
GROUPS = (("request", "cable", "poweroff"), ("copper",), SILENT_CASES)
CASES = tuple(case for group in GROUPS for case in group)
#: In the case ``copper``, the carrier goes this long after the port has died, s.
CARRIER_DELAY_S = 0.5
#: A silent port is watched for this long, s.
SILENCE_S = 50
