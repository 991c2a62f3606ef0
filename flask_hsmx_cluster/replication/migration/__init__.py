"""Schema migrations of the host app on a running pair, which need care because DDL is not replicated.

Start at :mod:`.cli`. Migrations that are run without that command are checked by :mod:`..storage.migration_triggers`.
"""
