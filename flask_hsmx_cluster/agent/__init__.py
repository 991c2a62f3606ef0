"""The agent's process: it assembles the core and the features, and runs them."""
