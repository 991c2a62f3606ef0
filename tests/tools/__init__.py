"""Programs that are run by hand: the judge, and the generators of guarantees and translations."""
