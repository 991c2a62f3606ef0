"""The agent's side: it compares the gateways' files, decides what to copy, and raises the alarms."""
