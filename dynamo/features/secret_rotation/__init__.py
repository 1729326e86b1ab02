"""Rotates the cluster secret without downtime.

The rotation's state is a bucket table entry. Each member watches it and calls `Kernel.use_secrets`.
See docs/internals/features/secret-rotation.md for the safety argument.

    rules      the steps, and the secrets that a member holds in each
    messages   progress queries and secret delivery
    member     stores and applies this member's secrets
    service    starts a rotation and advances its steps
    check      reports a secret that does not decrypt the stored keys
    api        `/v1/secret`
"""
