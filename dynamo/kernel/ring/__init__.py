"""Consistent hashing: partitions, their owners, and the preference list of a key."""
