"""The process that a node runs in: its clocks, its restarts, and its reports to systemd.

These modules load the node only when they build it. The supervisor of a host uses them without one.
"""
