"""Watches the guests' way to the internet: their real traffic, and test packets that travel as a guest's do."""
