"""Replication logic that needs no I/O."""
