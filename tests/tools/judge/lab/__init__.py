"""The lab stage: the whole product with default settings, on pairs in network namespaces. It needs root."""
