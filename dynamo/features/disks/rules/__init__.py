"""Disk management logic without I/O."""
