"""Broken cores: the decision code with one deliberate defect each, to prove that the checks can fail."""
