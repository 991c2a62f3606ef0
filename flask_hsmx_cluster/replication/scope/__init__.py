"""The *scope*: which tables, rows and columns of the host app are replicated (shared), and which stay local."""
