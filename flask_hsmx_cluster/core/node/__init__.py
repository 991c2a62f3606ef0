"""One gateway in its cluster: the agent, its managers and jobs, and its requests to the peer."""
