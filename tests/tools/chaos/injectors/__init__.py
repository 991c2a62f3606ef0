"""How each kind of fault is done and undone, by what it strikes. What is gone already, or was undone by another one, is
left."""
