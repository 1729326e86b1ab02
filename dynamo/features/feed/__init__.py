"""The change feed: which files of a bucket have changed since a reader last asked.

It plugs in as a `CommitHook`, a `Task`, a `TombstoneKeeper`, with peer messages, and with a route.

    service    builds the parts
    api        the route
    reading    reads a page from the logs of all members; `looking` finds the state of its files
    waiting    the readers that wait for a change
    responder  keeps this member's logs (`storage/`), and answers the `messages` of readers
    trimming   how long entries and tombstones stay
    rules/     entries, pages and positions, without I/O
"""
