"""The Dynamo of the paper. It knows no feature; docs/ARCHITECTURE.md leads through it."""
