"""A node's persistent storage.

- `disk/`: the key-value engine (LMDB), chunk files and group commit
- `row_codec`: row formats and checksums
- `row_summaries`: reading records without their chunk lists
- `facts`: checksummed values in table `meta`
- `bucket_table`: the states of all buckets
- `records/`: records and hints, with their indexes, counters and commit hooks
- `state/`: node identity, ring layout and protocol version
- `old_formats/`: the rules for rows in shapes that are no longer written
- `salvage/`: rebuilding a corrupt store
- `directory/`: startup checks of the data directory
"""
