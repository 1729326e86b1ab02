"""All that the store offers beyond the Dynamo paper, one folder for each feature.

A feature has its rules without I/O (`rules`), its service, its messages between nodes, its routes
and its verbs. `dynamo.node` hands it to the kernel at a seam (docs/internals/architecture.md).
"""
