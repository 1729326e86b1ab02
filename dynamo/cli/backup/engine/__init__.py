"""The backup engine. It runs in the command's process, and does not import Twisted.

create                 takes a snapshot; `bucket_backup` saves one bucket
restore                restores a snapshot; `bucket_restore` restores one bucket
restore_access         restores keys, grants and access settings
restore_options        what to restore, and how
restore_verification   finds saved files that the cluster lists but cannot read
snapshots              searches the snapshots that a restore did not select
check                  verifies all blobs and snapshots
prune                  deletes expired snapshots and unreferenced blobs
exclusions             checks `--exclude`, and finds the last snapshot with an excluded bucket
losses                 finds the buckets that lost most of their files between two snapshots
repository             the files in the backup directory; `pages` encodes its file lists
cluster_client         requests to the cluster
progress               the progress bar, and messages about single files
"""
