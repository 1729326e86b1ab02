"""The stored formats of features that the kernel must understand. None of them may change.

Every node must merge, count and purge this data identically, so the formats are defined here. The
logic that uses them is in `dynamo.features`.
"""
