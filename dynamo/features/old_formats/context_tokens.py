"""The context tokens that clusters with members of the first release have issued.

That release sealed them with an unkeyed 8-byte hash. Later releases, in such a cluster without a
secret, signed them with the birth of the layout. Clients may keep tokens indefinitely, so these
clusters continue to accept both kinds. No other cluster does, because anybody can forge them.
"""

from collections.abc import Sequence

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.wire.context_token import ContextTokenCodec, SigningScheme

UNSIGNED_FORMAT = 1
"""The first byte of an unsigned token."""

_FIRST_PROTOCOL = 1

_UNSIGNED = SigningScheme(UNSIGNED_FORMAT, b"", 8)


class CompatibleContextTokens(ContextTokenCodec):
    """Issues the same tokens as its base class, and also accepts the old ones."""

    def __init__(self, secrets: Sequence[str | None], view: ClusterView) -> None:
        super().__init__(secrets, view)
        self._view = view

    @property
    def _has_had_first_release(self) -> bool:
        layout = self._view.layout
        # That release's layouts have no shared key; upgraded ones use the numeric lineage id.
        has_numeric_key = layout.version > 0 and layout.shared_key.isdigit()
        return has_numeric_key or _FIRST_PROTOCOL in self._view.protocol.met

    def accepted_schemes(self) -> list[SigningScheme]:
        schemes = super().accepted_schemes()
        return [*schemes, _UNSIGNED] if self._has_had_first_release else schemes

    def signing_keys_from_layout(self) -> list[bytes]:
        layout = self._view.layout
        keys = super().signing_keys_from_layout()
        if layout.key and self._has_had_first_release:
            keys += [b"%d" % birth for birth in (layout.birth, *layout.former_births)]
        return keys
