"""The firewall between the two gateways."""
