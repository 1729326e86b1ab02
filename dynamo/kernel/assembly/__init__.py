"""Constructs, starts and stops the kernel of one node. Begin with `kernel.py`.

Each layer depends only on those before it:

1. `storage.py`: the disk, records and bucket table.
2. `cluster.py`: gossip, membership, the ring and the peer client.
3. `replica.py`: the local replica, which serves peers and the coordinator.
4. `coordinator.py`: client reads and writes.
5. `background.py`: hinted handoff, repair and rebalancing.
6. `peer_port.py`: the inter-node listener.

`limits.py` and `memory.py` set resource budgets. `environment.py` holds injected dependencies such
as the reactor, and `extension_points.py` the hooks for features.
"""
