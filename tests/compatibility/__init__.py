"""What the released versions offered, stored and sent, and the tests that it still works."""
