"""The permissions after a restore: those of the snapshot, less what was revoked since.

old_formats  infers the permissions of a snapshot that has recorded none
history      combines all snapshots of a backup
keys         decides what happens to an access key
grants       decides which grants are added or revoked
trust        decides which issuers and trust rules are added or removed
anonymous    removes public access from a copy under another name
"""
