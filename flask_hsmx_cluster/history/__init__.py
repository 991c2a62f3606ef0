"""What happened: events, the timeline, incidents, graphs and the support file."""
