"""The data model, free of I/O.

- `record`: a key's versions and vector clock, and how replicas merge them.
- `bucket`: bucket metadata and its merge.
- `hybrid_clock`: timestamps for last-write-wins.
- `dates`: the modification dates that clients see.
- `merging`: the rules for merging two stores.
- `formats`: the stored formats of features that the kernel must understand.
"""
