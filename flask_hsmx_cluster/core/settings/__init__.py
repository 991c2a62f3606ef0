"""The types of the settings. Both gateways sign their JSON form, so it never changes."""
