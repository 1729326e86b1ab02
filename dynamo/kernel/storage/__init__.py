"""Everything that a node keeps on its disk.

disk/         bytes: an ordered store (LMDB), chunk files, and group commit
row_codec     the formats of rows, with their checksums
row_summaries  how a record is read without its long lists of chunks
facts         single values in table `meta`
bucket_table  the states of all buckets
records/      versioned records and hints, with their indexes and counts; seams for features
state/        what the node knows of itself, the ring's layout and the protocol
salvage/      the rebuild of a damaged store
directory/    the checks of the data directory at a start
"""
