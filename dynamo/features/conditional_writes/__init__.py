"""Linearizable conditional writes, such as `If-Match`, using Paxos among a file's owners.

`writer.ConditionalWriter` implements the coordinator's `ConditionalWrites`. The kernel defines
conditions (`dynamo.kernel.model.conditions`) and the proposal format.

    rules/            ballots, proposals, and backoff under contention
    writer, rounds    the proposer; `key_locks` serializes rounds per file
    acceptor          the acceptor, which handles `messages`
    take_over         transfers Paxos state to a new or recovering owner
    delete_markers    orders the marker of an expiry or a move before later writes
    stale_proposals   resolves abandoned proposals in the background
"""
