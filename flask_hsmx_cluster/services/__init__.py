"""Services, hooks, health checks and connection tracking, which follow the role."""
