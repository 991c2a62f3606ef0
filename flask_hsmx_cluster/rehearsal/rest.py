"""Reads the weekly window of a REST request as people type it."""

from ..core.web import rest
from . import window


@rest.register_normaliser("day")
def normalise_day(value: object) -> object:
    return value.strip().lower() if isinstance(value, str) else value


@rest.register_normaliser("time")
def normalise_time(value: object) -> object:
    return window.normalise_time(value) if isinstance(value, str) else value


@rest.register_normaliser("zone")
def normalise_zone(value: object) -> object:
    return window.normalise_zone(value) if isinstance(value, str) else value
