"""The table of sites: each wiring, with its idle hosts and guests, meets each fault of the guests' network."""
