"""This node's part in the merge of two stores. The rules are in `dynamo.kernel.model.merging`.

- `meetings`, `encounter`: whether another store that gossip has met may merge with this one.
- `bucket_usage`: finds the empty buckets of a cluster that is about to merge.
- `cluster_merge`: reconciles the bucket tables.
"""
