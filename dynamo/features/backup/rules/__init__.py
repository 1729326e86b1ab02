"""The rules of backups. Nothing here does I/O.

saved        files, buckets and keys, as they are sent and stored
exchange     the requests of the command, and the answers of a node
states       the states of a backup, their pages, and when one is dropped
cipher       the header of a folder, and the encryption of all else
restoring    what a restore brings back, and what it leaves alone
"""
