"""The core store, after the Dynamo paper. It imports no feature
(docs/internals/architecture.md)."""
