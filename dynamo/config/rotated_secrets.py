"""The secrets that a node has since `dynamo secret rotate`, in the file `secrets/rotated`.

The configuration may be out of a node's reach, as an environment variable is. So this file says
which secrets stand in the place of a configured one.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec


class RotatedSecrets(msgspec.Struct, frozen=True):
    """The content of the file. Without a file, all fields are empty."""

    secrets: tuple[str, ...] = ()
    """The accepted secrets, the one that the node uses first."""

    former: tuple[str, ...] = ()
    """The secrets that were or are being given up, the latest first."""

    for_clients: str = ""
    """The secret behind the authority that clients trust, "" if that is the one in use."""

    linked: tuple[str, ...] = ()
    """The secrets between that one and the current one. Clients may have one of their CAs."""

    def __repr__(self) -> str:
        return "RotatedSecrets(...)"

    def apply(self, configured: Sequence[str | None]) -> tuple[str | None, ...]:
        """Return the secrets of a node with these configured ones."""
        found = (self.secrets if each in self.former else (each,) for each in configured)
        return tuple(dict.fromkeys(secret for each in found for secret in each))

    def certificate_secrets(self, secrets: Sequence[str]) -> tuple[str, ...]:
        """Return the secrets behind the authorities for clients, the one that signs first."""
        return tuple(dict.fromkeys(filter(None, (self.for_clients, *self.linked, *secrets))))
