"""The extension's version and the protocol version that its gateways speak to each other."""

__version__ = "0.12.0"

#: The protocol version of heartbeats and peer messages.
#: Two gateways with different protocol versions use the lower one.
#: Version 2 adds shared networks, and a separate waiting time for a gateway with older data.
#: Version 3 adds PPPoE connections and the gateways' own addresses.
#: Version 4 adds router advertisements and notification targets. Version 5 adds the preferred gateway.
#: Version 6 allows a webhook to have a URL of more than 200 characters, and to name its format.
#: It also allows a route whose router is outside the network of a single address.
#: Version 7 allows heartbeat intervals of less than 50 ms.
#: Version 8 adds requests over the heartbeats' UDP port.
PROTOCOL = 8
