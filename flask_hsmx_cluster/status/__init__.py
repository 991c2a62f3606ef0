"""The status as people read it: the main page, its actions on the role, and the guarantees."""
