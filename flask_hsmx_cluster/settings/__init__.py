"""The settings that both gateways share: model, validation, revisions and synchronisation."""
