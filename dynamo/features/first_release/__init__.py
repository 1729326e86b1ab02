"""Compatibility with members that run the first release (protocol `FORWARDED_WRITES`).

It implements the coordinator's `FirstReleaseCompat`. The kernel only detects such members
(`dynamo.kernel.membership.protocol_versions`).

    service       forwards writes to them, and rejects data that they would drop
    responder     handles the writes and bucket changes that they forward
    messages      the peer messages for both directions
    substitutes   emulates newer requests with ones that they support
    tokens        their unsigned context tokens
    members       lists these members
"""
