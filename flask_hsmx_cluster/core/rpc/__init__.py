"""Requests between processes: their declaration as types, their dispatch, and the transports."""
