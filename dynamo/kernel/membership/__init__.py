"""Cluster membership: who the members are, which are usable, and the ring they agreed on.

- `membership`: the node's `ClusterView`, which connects the modules below.
- `gossip_host`: starts and stops gossip, and applies what it reports.
- `peer_table`, `peer_health`: the state of each other member.
- `handshake`: metadata sync with a member that has appeared or failed a request.
- `readiness`: when this node serves requests.
- `founding`: when an empty node may found a cluster.
- `admission`: whether a peer is of this cluster, and whether either data directory is outdated.
- `merging`: the merge with another store that gossip has met.
- `directory_history`: what has happened to the data directory.
- `journal_replay`: applies the purges that it has missed.
- `relocation`: holds a copied data directory whose seeds point away from its cluster.
- `identity`: what this node reports about itself.
- `protocol_versions`: version negotiation during rolling upgrades.
- `refusal`: which side serves if members share no protocol version.
- `layout_host`: applies the layouts that this node adopts.
- `layout`: consensus on the ring, and the stages of a ring change.

Failure detection is in `dynamo.kernel.gossip`.
"""
