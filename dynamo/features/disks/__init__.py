"""A node with several disks of any sizes. Each disk is a member of the ring, in its own process.

    rules/disk_list.py   the list of a node's disks, and what a look at their folders means
    rules/changes.py     which disks may be added, replaced and removed
    rules/plan.py        what such a change does to the room and to the copies
    folders.py           the labels on the disks, and the file with the list
    start.py             takes the folders of `node.disks` into the list
    roster.py            tells the supervisor which disks to run processes for
    service.py, api.py   change the list while the node runs
    retired_disk.py      reads a disk that was given up
    salvage.py, messages.py   repair damaged files from such a disk
    verb.py, status_table.py, salvage_client.py   `dynamo disk`

It plugs into `dynamo.features.multicore` as a `Roster`, and gives the kernel its `HostDisks`.
docs/internals/features/disks.md explains the design.
"""
