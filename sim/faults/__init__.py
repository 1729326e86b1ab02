"""Injection of disk, network and process faults, and of ring changes. Start with `faults`."""
