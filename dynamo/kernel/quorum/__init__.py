"""Quorum primitives: scatter-gather requests (`poll`) and counting towards R and W (`counting`).

`dynamo.kernel.coordinator.quorum_options` resolves N, R and W for a request.
"""
