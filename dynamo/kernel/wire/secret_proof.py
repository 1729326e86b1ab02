"""The proof that one end of a TLS connection has the cluster secret.

A proof is one MAC for each secret that its sender accepts. The MAC covers keying material of the
connection (RFC 8446 §7.5) and the sender's role, so it cannot be replayed, relayed or reflected.
"""

import hmac
from collections.abc import Sequence

WITH_PROOF = b"dynamo-proof/1"
WITHOUT_PROOF = b"http/1.1"
"""The ALPN names (RFC 7301) of a connection that begins with proofs, and of one that does not."""

CLIENT_LABEL = b"EXPORTER-dynamo-client-proof"
SERVER_LABEL = b"EXPORTER-dynamo-server-proof"
"""The labels under which each role exports its keying material."""

MAC_BYTES = 32

PROOF_PREFIX = "must-prove."
"""Marks a secret whose holders require proofs. The secret is all that a new node knows of its
cluster, and its first contact may be an excluded node."""


def make_proof(secrets: Sequence[str], keying_material: bytes) -> bytes:
    return b"".join(hmac.digest(secret.encode(), keying_material, "sha256") for secret in secrets)


def is_valid_proof(proof: bytes, secrets: Sequence[str], keying_material: bytes) -> bool:
    """Return True if the sender of `proof` has at least one of `secrets`."""
    expected_macs = [make_proof([secret], keying_material) for secret in secrets]
    return any(
        hmac.compare_digest(proof[offset : offset + MAC_BYTES], mac)
        for offset in range(0, len(proof), MAC_BYTES)
        for mac in expected_macs
    )
