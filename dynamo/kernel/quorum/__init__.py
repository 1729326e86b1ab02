"""Quorums: asking several nodes (`poll`), and counting their answers towards R and W (`counting`).

The values of n, r and w for a request are in `dynamo.kernel.coordinator.quorum_options`.
"""
