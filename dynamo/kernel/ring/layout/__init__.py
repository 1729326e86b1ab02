"""Ring changes: how members agree on them, and how data stays available meanwhile."""
