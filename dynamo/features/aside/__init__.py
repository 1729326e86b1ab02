"""`dynamo aside`: lists, restores, exports and discards the files that a node has set aside.

The kernel keeps them (`dynamo.kernel.storage.records.set_aside`). Any node answers for any member.

    messages  the peer requests
    service   answers them, and reports this member's files as a problem
    rules     whether a version may return, and where it is ordered
    restore   writes files back into their buckets
    api       the routes below `/v1/aside`
"""
