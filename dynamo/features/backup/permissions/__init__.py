"""The permissions that a backup saves. `dynamo.cli.backup.permissions` decides on their restore.

stored       the permissions and revocations in a snapshot, and the changes that a node accepts
table        reads and changes them on a node; the only module with I/O
entry_names  the entries that count as permissions
settings     decides on the policy, ACL and public access of a bucket, and on ACLs of files
statements   intersects policies, and rewrites them for another bucket name
"""
