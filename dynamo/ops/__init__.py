"""The cluster as operators see it: members, problems, events, metrics and room."""
