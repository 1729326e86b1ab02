"""Mirrors: asynchronous bucket replication to other S3 stores (docs/internals/features/mirrors.md).

Mirrors are a `TargetKind` of `dynamo.features.deliveries`.

    service, remotes   a node's mirrors, and the configured remote stores
    sender             replicates changes and audits the target, for one mirror
    replicator         detects the target's capabilities, and selects a protocol:
    sync_to_s3           plain S3, using `s3_client/`, which also limits bandwidth
    sync_to_cluster      the native protocol, served by `receive_from_cluster`
    null_history         keeps the earlier versions `null` of a versioned cluster
    waiting_erasures   finds deletes by id among the changes that wait
    source_bucket      reads the source; `read_copies` and `target_history` read the target
    paired_listing     merges both listings, for the audit and `verify`
    mismatches         classifies differences between source and target
    fetch              imports files that the source has lost
    stored_state       persists the replication watermark and audit findings
    tombstones         retains the tombstones of replicated deletes
    rules/             configuration, conflict resolution, last-copy protection, the audit's states
    api, remotes_api   REST routes; `s3_operations` has `?replication`
"""
