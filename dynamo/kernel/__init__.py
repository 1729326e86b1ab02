"""The Dynamo of the paper. It knows no feature; docs/internals/architecture.md leads through it."""
