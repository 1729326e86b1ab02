"""The keys and the format of the context tokens that all members of a cluster can verify."""

from __future__ import annotations

from collections.abc import Sequence

from dynamo.features.first_release.forwarding import first_release_members
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.wire.context_token import ContextTokens, signing_key
from dynamo.kernel.wire.protocol import RESERVED_DOTS


def tokens_of_cluster(secrets: Sequence[str | None], view: ClusterView) -> ContextTokens:
    """Return the signer of context tokens.

    It signs with the cluster's secret, or else with the random key that the first layout contains.
    None in `secrets` stands for that key, so that both count while a cluster is given a secret.
    """
    keys = [None if secret is None else signing_key(secret.encode()) for secret in secrets]
    protocol = view.protocol

    def layout_keys() -> list[bytes]:
        layout = view.layout
        if not layout.key or not protocol.has_had_first_release:
            return [layout.shared_key]
        # Members that ran the first release have this layout without its key.
        births = [b"%d" % birth for birth in (layout.birth, *layout.former_births)]
        is_first = RESERVED_DOTS not in protocol.met
        return [*births, layout.key] if is_first else [layout.key, *births]

    return ContextTokens(
        lambda: [each for key in keys for each in ([key] if key else layout_keys())],
        gives_unsigned=lambda: bool(first_release_members(protocol)),
        takes_unsigned=lambda: protocol.has_had_first_release,
    )
