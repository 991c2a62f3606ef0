"""The lab page for the real lab, with a client that measures outages."""

from .server import LabPage

__all__ = ["LabPage"]
