"""Automatic rebuild: evicts a node or disk that has been down for `repair.rebuild_after`.

An eviction is an ordinary removal, except that the member may rejoin (`Layout.evicted`). The kernel
moves the data. See docs/internals/features/rebuild.md.

    rules/decision   the rule that says what to evict, or why to wait
    rules/downtime   how long each node or disk has been down, and how often it was evicted
    rules/fit        which evicted members have the space to rejoin
    rules/withdrawal how a failed return is undone, and when it is tried again
    rules/reports    the problems that `dynamo status` and `doctor` show
    inquiry          gathers the facts for the rule, locally and from the other members
    service          applies the rule, and announces evictions and returns
    readmission      approves the return of this host's members, and reports why others wait
    withdrawal       evicts a returning member again if it fills up or fails
    messages         the requests for votes and reasons
    entries          stores the end of a pause, and the recent evictions and withdrawals
    api              `/v1/rebuild/pause`
"""
