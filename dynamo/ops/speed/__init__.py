"""Finds out if a node is slow, and why. Nothing here runs for a request.

    rules   the verdicts on the delays of a process and on the syncs of its disk
    watch   measures them, and the round trips to other members

`dynamo.ops.problems.rules.speed_rules` makes problems of it.
"""
