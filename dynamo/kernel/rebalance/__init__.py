"""Background tasks that move data to its owners, with their task names.

    ownership_transfer  transfer  copies partitions and hints (`hint_transfer`) for a ring change
    disk_recovery       refill    restores the partitions of a lost disk
    cleanup             clearing  deletes the records that this node no longer owns

The first two use `partition_pull`, which runs a `pull_pass` per partition. A leaving member also
runs a `drain`. Drain and cleanup pass through `dynamo.kernel.handover`, and `blocked_files` names
what they wait for.

`disk_recovery` also runs the `journal_inheritance`, and the `loss_recorder` for an emptied disk.

`outdated_recovery` is no task. While the data directory is outdated, it replays the purge journal,
and then runs a `record_review` with `witnesses` if the journal has a gap.
"""
