"""`node.metadata_dir`, which holds the databases of all disks and processes of a host.

The kernel links, moves and checks a store before it opens it (`dynamo.kernel.storage.directory`).
This feature keeps the facts current that those checks need, and reports unused databases.
docs/internals/features/metadata-dir.md explains the design.
"""
