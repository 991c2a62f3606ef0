"""The main functions of a simulated machine's processes. They run in the loader's copy of the package."""
