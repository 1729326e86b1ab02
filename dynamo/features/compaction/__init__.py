"""Compaction: returns the unused space of a node's database to its disk.

LMDB reuses the pages of deleted rows, but never shrinks its file. A background task therefore
copies the rows into a new file while the node serves, and swaps the files between two commits
(`dynamo.kernel.storage.disk.lmdb_copy`). It is a `Task` and a `ProblemSource`.

    rules     when a compaction is worth its cost, and where the copy fits
    copier    copies the rows of a store that keeps changing
    turns     lets one member compact at a time
    task      the background task
    problems  what the operator is told
"""
