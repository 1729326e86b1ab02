"""The background tasks that move data to its owners, with their names for operators.

    ownership_transfer  transfer  copies partitions before the ring changes; also `hint_transfer`
    disk_recovery       refill    copies them back after a lost disk
    cleanup             clearing  deletes the records that this node no longer owns

The first two copy with `partition_pull`, and that with a `pull_pass` for each partition. A member
that leaves runs a `drain`. That and the cleanup get their evidence from `handover`.
"""
