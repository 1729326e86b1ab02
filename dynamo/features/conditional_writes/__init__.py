"""Conditional writes, such as those with `If-Match`, decided by Paxos among a file's owners.

`writer.ConditionalWriter` is the coordinator's `ConditionalWrites`. The condition itself is the
kernel's (`dynamo.kernel.model.conditions`), and so is the format of a proposal.

    rules/         ballots and proposals
    writer         the node that has the client's request, in `rounds`, one at a time (`key_locks`)
    acceptor       an owner that votes, asked by `messages`
    take_over      the votes that a new or emptied owner has to copy
    stale_proposals  the background task that ends proposals for which nobody waits
"""
