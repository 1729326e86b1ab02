"""The Dynamo paper's store, with what the paper leaves out: disks, safe ring changes, buckets,
large bodies, purges and merges. It imports no feature (docs/internals/architecture.md)."""
