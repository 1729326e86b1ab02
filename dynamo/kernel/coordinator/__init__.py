"""Request coordination (Dynamo §4.5): the node that receives a request drives the key's replicas.

- `coordinator`: `put`, `get`, `delete` and `list`; `requests` has their arguments and results
- `extension_points`: the interfaces that features implement
- `replicas`: quorum access to records, by `writes`, `replication`, `reads`, `read_repair`, `scans`
- `replica_selector`, `replica_lag`, `issuer_affinity`: which replicas a request uses first
- `listing`, `skipping_scan`: the pages of a listing, and skipping deleted keys
- `scan_hedging`: lets a scan do without a slow host
- `lost_files`: which listed files have lost their content
- `file_scan`: skipping the deleted versions of one file
- `default_lock`: makes a default retention follow a version's date
- `timestamp_reads`, `catch_up_reads`, `client_retries`: the reads that precede a write
- `dot_issuer`: reserves dots for the writes of other coordinators
- `local_writes`: failover for writes when the local disk stalls
- `version_import`: writes from backups and mirrors, which keep their timestamps
- `bodies`: streaming of file contents
- `buckets`: bucket creation, updates and deletion
"""
