"""The file `secrets/rotated`, which records the result of `dynamo secret rotate`.

A node cannot always update its configuration (environment variables, for example), so this file
maps configured secrets to their replacements.
"""

from collections.abc import Sequence

import msgspec


class RotatedSecrets(msgspec.Struct, frozen=True):
    """The contents of `secrets/rotated`. All fields are empty if the file is missing."""

    secrets: tuple[str, ...] = ()
    """The accepted secrets, active one first."""

    former: tuple[str, ...] = ()
    """Retired or retiring secrets, newest first."""

    for_clients: str = ""
    """The secret of the CA that clients trust, or "" if it is the active secret."""

    linked: tuple[str, ...] = ()
    """Secrets of the rotations since `for_clients`, retained as clients may trust their CAs."""

    def __repr__(self) -> str:
        return "RotatedSecrets(...)"

    def apply(self, configured: Sequence[str | None]) -> tuple[str | None, ...]:
        """Replace any retired secret in `configured` with the current secrets."""
        replacements = (
            self.secrets if secret in self.former else (secret,) for secret in configured
        )
        return tuple(
            dict.fromkeys(secret for replacement in replacements for secret in replacement)
        )

    def certificate_secrets(self, secrets: Sequence[str]) -> tuple[str, ...]:
        """Return the secrets of the client-facing CAs, signing CA first."""
        return tuple(dict.fromkeys(filter(None, (self.for_clients, *self.linked, *secrets))))
