"""The command `dynamo backup`. Nothing here imports Twisted.

backup       the command group, with `ls`, `check` and `prune`; `arguments` has what all share
make_command, restore_command
             the options and the steps of `make` and `restore`
make, check, restore
             their work; `saving` has that of `make` for one bucket, `sending` that of `restore`
losses       finds the buckets that lost most of their files since the last snapshot
pruning      deletes expired snapshots and unreferenced blobs
folder       the files of a backup; `pages` reads and writes the lists in them
link         requests to the cluster
progress     the bar, and the lines about single files
snapshots    lookups in the snapshots that a restore did not choose
restore_access
             restores keys, grants and access settings
"""
