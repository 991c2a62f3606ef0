"""The demo: a lab with the sample firmware, a page to break it, and a tour."""
