"""Mirrors: continuous copies of buckets in other S3 stores (docs/internals/features/mirrors.md).

They are a `TargetKind` of `dynamo.features.deliveries`.

    service, remotes       the mirrors of a node; the stores that an operator has allowed
    sender                 one mirror at work: sends changes, and audits the copies
    replicator             finds out what the other bucket can do, and chooses one of two ways:
    sync_to_s3               to any S3 store, with the requests of `s3_client/`
    sync_to_cluster          to a cluster of this store, by offers (`receive_from_cluster`)
    s3_client/             requests to the other store; `remote_bucket` limits their bandwidth
    source_bucket          reads the originals; `read_copies` reads the copies
    paired_listing         both listings side by side, for the audit and for `verify`
    mismatches             the ways in which a copy can differ
    fetch                  brings copies back whose originals are lost
    stored_state           what a mirror has sent and found
    tombstones             the `TombstoneKeeper` for deletes that have come by offers
    rules/                 the configuration, offers, and when a copy may be the last one
    api, remotes_api       the routes; `s3_operations` has `?replication`
    commands/              `dynamo mirror` and `dynamo remote`
"""
