"""The judge as an operator: random releases, answers, restores and faults, and an audit of the rows after each."""
