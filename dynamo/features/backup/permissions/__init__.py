"""The permissions after a restore: those of the snapshot, less what was revoked since.

stored       the permissions and revocations in a snapshot, and the changes that a node accepts
table        reads and changes them on a node; the only module with I/O
entry_names  the entries that count as permissions
old_formats  infers the permissions of a snapshot that has recorded none
history      combines all snapshots of a backup
keys         decides what happens to an access key
grants       decides which grants are added or revoked
trust        decides which issuers and trust rules are added or removed
settings     decides on the policy, ACL and public access of a bucket, and on ACLs of files
anonymous    removes public access from a copy under another name
statements   intersects policies, and rewrites them for another bucket name
"""
