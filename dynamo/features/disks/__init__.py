"""Multi-disk nodes (JBOD). Each disk is a ring member with its own process, weighted by size.

    rules/            the disk list, valid changes and their effect on capacity, without I/O
    folders           probes directories, and reads and writes labels and the disk list
    start             adds the directories in `node.disks` at startup
    roster            monitors the disks, and tells the supervisor which processes to run
    service, api      add, replace and remove disks at runtime
    salvage           repairs files from a removed disk, which `retired_disk` reads

It plugs into `dynamo.features.multicore` as a `WorkerRoster`, and gives the kernel its
`HostDiskList`. docs/internals/features/disks.md explains the design.
"""
