"""Backup formats and logic that need no I/O.

manifest     the format of saved buckets and access keys
routes       the routes that the command calls
protocol     requests and responses between the CLI and a node
restoring    which settings a restore writes
"""
