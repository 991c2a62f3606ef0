"""What administrators and other programs do to a running gateway. Each function is a kind of change."""

from ..machine import KINDS
from . import database, files, network

__all__ = ["KINDS", "database", "files", "network"]
