"""The formats and logic of a backup directory that need no I/O.

snapshots    snapshots, indexes and pages
retention    snapshot expiry, and when pruning needs confirmation
cipher       the repository header and encryption
visibility   whether restored files are visible to clients, or would hide others
"""
