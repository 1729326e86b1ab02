"""Everything beyond the Dynamo paper, one package per feature.

A feature may have I/O-free logic (`rules`), a service, inter-node messages, routes and CLI
commands. `dynamo.node` plugs it into the kernel's extension points
(docs/internals/architecture.md).
"""
