"""The change feed: reports which files of a bucket have changed since a consumer's position.

It uses the `CommitHook`, `Task` and `TombstoneKeeper` extension points.

    service        constructs the components
    api            the REST route
    reader         merges all members' logs into a page; `file_lookup` reads the files' state
    long_polling   wakes waiting consumers
    responder      writes this member's logs (`storage/`), and handles peer `messages`
    retention      expires log entries, and retains tombstones
    rules/         log entries, pages and positions, without I/O
"""
