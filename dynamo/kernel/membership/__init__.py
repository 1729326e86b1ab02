"""The members of the cluster, whether each may be used, and the ring that they have agreed on.

    membership           the `ClusterView` of a node, which connects all of the following
    peer_table           all that this node knows of each other member
    peer_health          whether a member may be used, as a table of transitions
    handshake            the questions to a member that has appeared, or failed a request
    readiness            when this node begins to serve, and when it stops
    identity             what this node tells others about itself
    protocol_versions    which releases the members run
    layout/              the vote on the next ring, and the steps of a change

Whether a process is up at all is decided in `dynamo.kernel.gossip`.
"""
