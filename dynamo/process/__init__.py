"""Process-level concerns: clocks, signals, restarts and systemd notifications.

These modules import the node lazily, because a host's supervisor uses them without one.
`dry_run.py` makes the checks of a start for `dynamo doctor`.
"""
