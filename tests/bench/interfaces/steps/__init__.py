"""The steps of the cases, in a file for each area. A step gets a protected pair, and adds lines to a meter."""
