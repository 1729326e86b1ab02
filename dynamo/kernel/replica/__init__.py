"""The replica role: serves requests from coordinators and other owners.

- `local`: reads, merges and chunks; the handler table
- `scanning`, `dead_range_search`: ordered scans for listings, and the ranges that they can skip
- `read_dependencies`, `new_owners`: when a stale replica's response does not count on its own
- `tree_responder`, `write_barrier`: Merkle tree comparison
- `tombstone_responder`, `fences`: the tombstone purge protocol
- `incoming_backlog`: postpones both while hinted handoff delivers many writes
- `chunk_leases`: pins chunks for downloads
- `transfer`, `chunk_verification`: copy records and chunks to other replicas, and verify them
- `headroom`: pauses incoming transfers before they take the space for uploads
- `record_verification`: reads records back from the device for a leaving member
- `fan_out`: sends a request to several members
"""
