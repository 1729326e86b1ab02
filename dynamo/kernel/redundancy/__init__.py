"""The one source of truth for redundancy. docs/internals/kernel/redundancy.md has the design.

rules         the state of a file and of each partition, and the guard against loss; no I/O
reachability  which members are down, and whether the others can form the default quorums
holdings      reads which replicas and fragments this disk stores
locator       asks the members for their holdings of some files
inventory     the task that finds the files which are not stored as planned
comparison    finds the writes that this member has missed, even if no hint is left
service       this member's report, and the survey of all members
"""
