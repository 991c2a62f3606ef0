"""Builds the commands of rsync and ssh, runs them, and reads their output."""
