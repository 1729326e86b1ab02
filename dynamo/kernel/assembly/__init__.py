"""Builds, starts and stops the kernel of one node. Begin with `kernel.py`.

Each layer is built from those before it:

1. `storage.py`: the disk, the records and the buckets.
2. `cluster.py`: gossip, the members and their ring, and the client for peers.
3. `replica.py`: this node's copies, as peers and the coordinator ask for them.
4. `coordinator.py`: the reads and writes of clients.
5. `background.py`: handoff, repair, and moving data.
6. `peer_port.py`: the port that other nodes talk to. `limits.py` makes its server, and those for
   clients.

`memory.py` divides the memory for bodies.

`environment.py` has what comes from outside, such as the reactor and the disk. `seams.py` has the
arguments by which features plug in.
"""
