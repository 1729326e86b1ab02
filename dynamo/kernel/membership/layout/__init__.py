"""Consensus on the cluster layout, which assigns partitions to members. Begin with `service.py`."""
