"""The judge's firmware, with one shared and one bulk table. Each gateway gets a copy, so any version can load it."""

from __future__ import annotations

from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from sample_app.lab import bare_firmware


def create_app() -> Flask:
    return bare_firmware.create_app(_declare_tables)


def _declare_tables(cluster: HSMXCluster) -> None:
    cluster.scope("sale", "shared")
    cluster.scope("accounting", "bulk")
