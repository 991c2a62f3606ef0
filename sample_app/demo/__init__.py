"""The demo: the sample firmware in the lab or on a simulated pair, a page to break it, and a tour."""
