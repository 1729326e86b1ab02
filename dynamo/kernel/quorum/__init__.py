"""Quorum primitives: parallel requests (`scatter_gather`) and counting to R and W (`counting`).

`latency` estimates each peer's response time, and `round_trip` the network's part of it. `hedging`
decides when a slow request is sent to another node.
`dynamo.kernel.coordinator.quorum_options` resolves N, R and W for a request.
"""
