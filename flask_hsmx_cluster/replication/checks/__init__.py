"""Periodic checks of servers, streams and data."""
