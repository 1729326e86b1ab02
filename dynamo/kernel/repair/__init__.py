"""The background tasks that keep copies equal and the disk sound, with their names for operators.

hinted_handoff       handoff      delivers the writes that a member has missed
anti_entropy         antientropy  compares Merkle trees; `partition_sync` repairs a difference
tombstone_collector  tombstones   forgets deletes when all members agree (`purge_rounds`)
bucket_cleanup       reaper       frees deleted buckets; `isolated_files` saves what must stay
scrub                scrub        reads the disk to find damage; `chunk_audit` after a rebuild
table_checks                      verifies the rows of the tables without records
corruption_repair    mending      fetches what is damaged from other nodes
index_maintenance    census       builds the Merkle trees, and writes the key index
chunk_sweep          sweep        deletes the chunks of unfinished uploads after a start
compaction           packing      puts the rows of records closer together
index_retention      retention    keeps the index of the store in memory
"""
