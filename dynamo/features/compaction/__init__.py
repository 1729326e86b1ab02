"""Compaction: returns the unused space of a node's database to its disk.

LMDB reuses the pages of deleted rows, but never shrinks its file. A background task therefore
copies the rows into a new file while the node serves, and swaps the files between two commits
(`dynamo.kernel.storage.disk.lmdb_copy`). It is a `Task` and a `ProblemSource`.

    rules     when a compaction is worth its cost, and where the copy goes
    retries   when an attempt that has failed or given way is repeated
    turns     lets one member compact at a time
    copier    copies the rows of a store that keeps changing
    runs      one copy and its swap: on the store's disk, into the spare directory, or back
    task      the background task
    problems  what the operator is told
"""
