"""A host with several processes: a supervisor, and one process for each member of the ring.

`supervisor` starts the processes and keeps them running. `member` is the program that they run.
`messages` has what the two sides say to each other. A node with one process uses none of this.
docs/internals/features/multicore.md explains how the parts work together.
"""
