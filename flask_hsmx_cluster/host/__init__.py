"""What runs inside the host's app, behind :class:`.HSMXCluster`: its declarations, its role and its scheduled jobs."""
