"""Programs that are run by hand: the chaos driver, and the generators of guarantees and translations."""
