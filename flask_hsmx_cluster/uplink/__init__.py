"""Watches the guests' way to the internet, with test packets that travel as a guest's do."""
