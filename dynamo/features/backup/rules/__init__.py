"""Backup formats and logic that need no I/O.

manifest     the format of saved buckets and access keys
protocol     requests and responses between the CLI and a node
snapshots    snapshots, indexes and pages
retention    snapshot expiry, and when pruning needs confirmation
cipher       the repository header and encryption
restoring    which settings a restore writes
visibility   whether restored files are visible to clients, or would hide others
"""
