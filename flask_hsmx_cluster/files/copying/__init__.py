"""The worker's passes: pulls (:mod:`.puller`), fetches (:mod:`.fetcher`), and the archive of what they replace."""
