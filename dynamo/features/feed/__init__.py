"""The change feed: which files of a bucket have changed since a reader last asked.

It plugs in as a `CommitHook`, a `Task`, a `TombstoneKeeper`, with peer messages, and with a route.

    service    builds the parts
    api        the route
    reader     reads a page from the logs of all members; `file_lookup` finds the state of its files
    long_polling  the readers that wait for a change
    responder  keeps this member's logs (`storage/`), and answers the `messages` of readers
    retention  how long entries and tombstones stay
    rules/     entries, pages and positions, without I/O
"""
