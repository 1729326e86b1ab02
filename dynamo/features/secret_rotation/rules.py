"""The state machine of a cluster secret rotation.

A step starts only after all members have completed the previous one. Members are thus at most one
step apart, and always accept each other's active secret.
"""

import hashlib
from collections.abc import Collection

import msgspec
from msgspec.structs import replace

from dynamo.config.rotated_secrets import RotatedSecrets

ACCEPT = 1
USE = 2
DROP = 3
"""The rotation steps: also accept the new secret, switch to it, and reject the old one."""


class SecretChange(msgspec.Struct, frozen=True, array_like=True):
    """The latest rotation. Every member can read it, including an excluded one that returns."""

    step: int
    old: bytes

    new: bytes
    """The fingerprint of the new secret. Empty until the leader has generated it."""

    sealed_new: bytes
    """The new secret under a sealing key. Empty in the last step, and if hosts are excluded."""

    sealed_for_clients: bytes
    """The encrypted secret from which the client-facing CA is derived, for nodes that join
    later."""

    without: tuple[str, ...] = ()
    """The excluded hosts."""

    recipients: tuple[str, ...] = ()
    """If hosts are excluded, the only hosts to which the leader sends the new secret."""

    is_exposed: bool = False
    """True if a host was excluded after the new secret came into use, forcing a second round."""

    sealed_linked: tuple[bytes, ...] = ()
    """The encrypted secrets of the intermediate client-facing CAs (`RotatedSecrets.linked`)."""

    requires_proof: bool = False
    """True if an excluded host may have a valid certificate from the operator, so that peers must
    prove the secret. All later rotations inherit this."""

    @property
    def needs_another_secret(self) -> bool:
        """True if the secret with which the rotation ends has yet to be generated."""
        return not self.new or self.is_exposed

    def exclude(self, hosts: Collection[str], members: Collection[str]) -> SecretChange:
        """Return a rotation that ends with a secret which `hosts` have never been able to read.

        `members` are all hosts of the cluster. The rotation must not be in its last step.
        """
        excluded_hosts = tuple(dict.fromkeys((*self.without, *hosts)))
        recipients = tuple(
            host for host in self.recipients or members if host not in excluded_hosts
        )
        change = replace(self, without=excluded_hosts, recipients=recipients, sealed_new=b"")
        if recipients == self.recipients:
            return change
        return replace(change, new=b"") if self.step == ACCEPT else replace(change, is_exposed=True)

    def list_excluded(self, members: Collection[str]) -> tuple[str, ...]:
        """Return the excluded hosts, and those of `members` that joined after the exclusion."""
        if not self.recipients or self.step == DROP:
            return self.without
        new_hosts = (host for host in members if host not in self.recipients)
        return tuple(dict.fromkeys((*self.without, *new_hosts)))

    def advance(self) -> SecretChange:
        if self.is_exposed:
            return replace(self, step=ACCEPT, old=self.new, new=b"", is_exposed=False)
        sealed_new = self.sealed_new if self.step == ACCEPT else b""
        return replace(self, step=self.step + 1, sealed_new=sealed_new)

    def is_step_complete(self, fingerprints: tuple[bytes, ...]) -> bool:
        """Return True if a member with these secrets has completed the current step."""
        if self.step == ACCEPT:
            return self.new in fingerprints
        if self.step == USE:
            return fingerprints[:1] == (self.new,)
        return self.old not in fingerprints


def fingerprint(secret: str) -> bytes:
    """Return the hash that identifies a secret in entries and messages."""
    return hashlib.blake2b(secret.encode(), digest_size=16, person=b"cluster secret").digest()


def secrets_for_step(
    current_secrets: RotatedSecrets, change: SecretChange, new_secret: str, for_clients: str
) -> RotatedSecrets:
    """Return the secrets that a member needs in the current step. `new_secret` is "" if unknown.

    A member never reverts a step, so stale state is harmless. Secrets unrelated to the rotation are
    kept, because an operator must have set them later.
    """
    by_fingerprint = {fingerprint(secret): secret for secret in current_secrets.secrets}
    old_secret = by_fingerprint.get(change.old)
    new_secret = by_fingerprint.get(change.new, new_secret)
    is_overridden = old_secret in current_secrets.former and (
        current_secrets.secrets[0] not in (old_secret, new_secret)
    )
    is_past = is_overridden or new_secret in current_secrets.former
    if old_secret is None or not new_secret or is_past:
        return RotatedSecrets(current_secrets.secrets, current_secrets.former, for_clients)
    secrets: tuple[str, ...] = (new_secret,)
    if change.step != DROP:
        secrets = (
            (new_secret, old_secret)
            if change.step == USE or current_secrets.secrets[0] == new_secret
            else (old_secret, new_secret)
        )
    former_secrets = dict.fromkeys((old_secret, *current_secrets.secrets, *current_secrets.former))
    return RotatedSecrets(
        secrets, tuple(secret for secret in former_secrets if secret != new_secret), for_clients
    )
