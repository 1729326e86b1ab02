"""The rules of backups. Nothing here does I/O.

manifest     files, buckets and keys, as they are sent and stored
protocol     the requests of the command, and the answers of a node
snapshots    the snapshots of a backup, and their pages
retention    when a snapshot expires, and when pruning needs confirmation
cipher       the header of a folder, and the encryption of all else
restoring    what a restore brings back, and what it leaves alone
visibility   whether clients get the restored files
"""
