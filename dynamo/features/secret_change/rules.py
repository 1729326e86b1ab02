"""The steps of a change of the cluster's secret, and the secrets that a member has in each.

A step begins only when all members have taken the one before. So no two members are more than one
step apart, and each accepts what the other uses.
"""

from __future__ import annotations

import hashlib

import msgspec

from dynamo.config.rotated_secrets import RotatedSecrets

ACCEPT, USE, DROP = 1, 2, 3
"""The steps: members accept the new secret too, then they use it, and then they refuse the old."""


class SecretChange(msgspec.Struct, frozen=True, array_like=True):
    """The latest change of the secret, as all members store it."""

    step: int
    old: bytes
    """The fingerprint of the old secret."""

    new: bytes

    sealed_new: bytes
    """The new secret, encrypted under a sealing key. It is empty in the last step."""

    sealed_for_clients: bytes
    """`RotatedSecrets.for_clients`, encrypted. Nodes that join later get it from here."""

    without: tuple[str, ...] = ()
    """The hosts that nobody waits for."""

    def advance(self) -> SecretChange:
        """Return the change in its next step."""
        sealed = self.sealed_new if self.step == ACCEPT else b""
        return msgspec.structs.replace(self, step=self.step + 1, sealed_new=sealed)

    def is_taken(self, fingerprints: tuple[bytes, ...]) -> bool:
        """Return True if a member with these secrets has taken the present step."""
        if self.step == ACCEPT:
            return self.new in fingerprints
        if self.step == USE:
            return fingerprints[:1] == (self.new,)
        return self.old not in fingerprints


def fingerprint(secret: str) -> bytes:
    """Return what stands for a secret in entries and messages."""
    return hashlib.blake2b(secret.encode(), digest_size=16, person=b"cluster secret").digest()


def follow(own: RotatedSecrets, change: SecretChange, new: str, for_clients: str) -> RotatedSecrets:
    """Return the secrets that a member must have in the present step. `new` is "" in the last.

    A member never goes back, so a state that it learns late does no harm. One whose secrets the
    change does not know keeps them: an operator has given them since.
    """
    known = {fingerprint(secret): secret for secret in own.secrets}
    old, new = known.get(change.old), known.get(change.new, new)
    if old is None or not new or new in own.former:
        return RotatedSecrets(own.secrets, own.former, for_clients)
    secrets: tuple[str, ...] = (new,)
    if change.step != DROP:
        secrets = (new, old) if change.step == USE or own.secrets[0] == new else (old, new)
    former = dict.fromkeys((old, *own.secrets, *own.former))
    return RotatedSecrets(secrets, tuple(each for each in former if each != new), for_clients)
