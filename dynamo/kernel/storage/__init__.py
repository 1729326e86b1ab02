"""The storage layer: everything that a node keeps on its disk.

- `disk` stores bytes: an ordered key-value store (LMDB), chunk files, and group commit.
- `records` stores versioned records and hints in it, with their indexes and counters.
- `state` stores what the node knows about itself, the buckets and the layout.
"""
