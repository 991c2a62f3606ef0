"""The rules of the sections that other features use. Both gateways must judge all settings alike."""
