"""Background tasks that keep replicas consistent and the disk intact, with their task names.

hinted_handoff       handoff      delivers the writes that a member missed
anti_entropy         antientropy  compares Merkle trees; `partition_sync` repairs differences
tombstone_collector  tombstones   purges tombstones when all members agree (`purge_rounds`)
bucket_cleanup       reaper       frees deleted buckets (`bucket_expiry`, `isolated_files`,
                                  `stale_purges`)
scrub                scrub        detects corruption (`scrub_schedule`, `table_checks`,
                                  `tree_checks`)
corruption_repair    mending      replaces corrupt data from other replicas
index_maintenance    census       loads the Merkle trees and flushes the key index
chunk_sweep          sweep        reconciles chunk files with their references
packing              packing      packs the LMDB pages of the records table
index_retention      retention    keeps the LMDB index pages in the page cache
"""
