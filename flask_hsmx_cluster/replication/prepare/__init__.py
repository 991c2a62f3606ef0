"""Preparing a server for replication, and checking that it is fit."""
