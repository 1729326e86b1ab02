"""The system of the Dynamo paper. It imports no feature; see docs/internals/architecture.md."""
