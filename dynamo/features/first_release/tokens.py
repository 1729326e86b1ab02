"""The first release's context tokens, which have an unkeyed 8-byte hash.

They are issued while any member runs that release. Clients may keep tokens indefinitely, so a
cluster that has ever run it continues to accept them.
"""

from __future__ import annotations

from collections.abc import Sequence

from dynamo.features.first_release.members import first_release_members
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.wire.context_token import ContextTokenCodec, SigningScheme
from dynamo.kernel.wire.protocol import RELEASE_0_1

UNSIGNED_FORMAT = 1
"""The first byte of an unsigned token."""

_UNSIGNED = SigningScheme(UNSIGNED_FORMAT, b"", 8)


class CompatibleContextTokens(ContextTokenCodec):
    """Issues and verifies causal context tokens, including the first release's unsigned ones."""

    def __init__(self, secrets: Sequence[str | None], view: ClusterView) -> None:
        super().__init__(secrets, view)
        self._view = view

    def signing_scheme(self) -> SigningScheme:
        return _UNSIGNED if first_release_members(self._view.protocol) else super().signing_scheme()

    def accepted_schemes(self) -> list[SigningScheme]:
        seals = super().accepted_schemes()
        return [*seals, _UNSIGNED] if self._view.protocol.has_had_first_release else seals

    def signing_keys_from_layout(self) -> list[bytes]:
        """Return the token signing keys, with fallbacks for members that lack the random key."""
        layout = self._view.layout
        protocol = self._view.protocol
        if not layout.key or not protocol.has_had_first_release:
            return [layout.shared_key]
        births = [b"%d" % birth for birth in (layout.birth, *layout.former_births)]
        is_first = RELEASE_0_1 not in protocol.met
        return [*births, layout.key] if is_first else [layout.key, *births]
