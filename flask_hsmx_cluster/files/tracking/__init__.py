"""Notices changed files, and keeps each tree's digest. Begin with :mod:`.tracker`."""
