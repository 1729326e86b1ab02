"""The records on a node's disk, and the indexes and counters that are committed with them.

- Entry points: `record_store` (writes), `record_reader` (reads), `hooks` (features).
- Commit jobs: `record_jobs`, `purge`, `row_repair`. `commit_effects` collects
  the side effects of a job, and `commit_summary` those of a commit.
- Row formats: `record_rows`, `bodies`, `hints`, `proposal_rows`, `fragment_rows`, `row_keys`,
  `verdicts`, `row_originals`, `set_aside`, `purge_journal`.
- Indexes: `key_index`, `merkle_index`, `stored_trees`, `tombstone_index`, `dead_ranges`.
- Counters: `actor_epochs`, `bucket_sizes`, `recount`.
- Chunk lifetime: `chunk_references`, `reference_jobs`, `chunk_pins`, `version_pins`,
  `retained_parts`, `unused_chunks`, `flush_queue`.

A function with a `txn` parameter runs inside a commit job. `bucket_id` has 8 bytes and changes when
a bucket is recreated. `latest` selects last-write-wins instead of siblings.
"""
