"""Checks that run before a cluster is formed or changed, so that a refusal changes nothing."""
