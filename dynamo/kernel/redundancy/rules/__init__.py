"""The rules for redundancy and availability. They need no I/O.

shards           the failures that a file survives
survey           the health of the partitions, and the data-loss check for removals
failure_domains  the hosts that share a device
participants     the failures that the quorums of one partition tolerate
availability     the requests of each bucket that fail
"""
