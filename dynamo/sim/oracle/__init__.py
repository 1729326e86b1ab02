"""Checks a simulated run against docs/reference/consistency.md (`dynamo.sim.oracle.invariants`).

It compares two records of the run. `dynamo.sim.world.history` has what clients sent and received,
and `DiskRegistry` has every commit on every disk. The oracle asks nodes only what a client may ask,
and looks at their rings and Merkle trees.

`dynamo.sim.oracle.oracle` puts the checks together.
"""
