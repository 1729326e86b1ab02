"""The cluster as operators see it: members, problems, events, metrics, room and speed."""
