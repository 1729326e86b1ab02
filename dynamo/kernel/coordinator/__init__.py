"""The node that has a client's request: it coordinates the replicas of the key (Dynamo §4.5).

coordinator   `put`, `get`, `delete` and `list`; `requests` has their arguments and results
extension_points  the points at which features take part
replicas      records by quorums: `writes` and `replication`, `reads` and `read_repair`, `scans`
local_writes  writes that wait for this node's disk, and go on if it stalls
version_import  versions from backups and mirrors, which keep their timestamps
bodies/       the contents of files, between clients and replicas
buckets/      creating, changing and deleting buckets
"""
