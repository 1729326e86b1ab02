"""Checks a simulated run against the guarantees in docs/reference/consistency.md.

`invariants` defines I1, I2 and so on; `oracle` runs the checks. They compare the client history
(`sim.world.history`) with every disk commit (`disk_registry`). The oracle also sends client
requests, and inspects the nodes' rings and Merkle trees. *Final checks* run after all faults are
healed and the cluster has converged.
"""
