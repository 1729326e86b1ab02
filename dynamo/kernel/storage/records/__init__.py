"""The records on a node's disk, and all that a commit keeps in step with them.

- The door: `record_store` for writes, `record_reader` for reads, `hooks` for features.
- Jobs: `record_jobs` writes and merges, `purge` deletes for good, `row_repair` mends.
- Rows: `record_rows`, `bodies`, `hints`, `proposal_rows`, `fragment_rows`, and `row_keys` for long
  keys.
- Indexes: `key_index`, `merkle_index`, `tombstone_index`.
- Counts: `actor_epochs`, `bucket_sizes`, `recount`. `commit_effects` has what one job has changed,
  and `commit_summary` what a whole commit has.
- Chunks: `chunk_references`, `reference_jobs`, `chunk_pins`, `unused_chunks`.

Two parameters occur throughout. `bucket_id` has 8 bytes, and is new each time a bucket of the same
name is created. `latest` is True if the bucket keeps only the newest version instead of siblings.
"""
