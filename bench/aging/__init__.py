"""The parts of `bench/aged.py`.

`cluster` runs the nodes and their live data, `histories` ages them, and `measures` finds their
costs. `probe` runs inside each node.
"""
