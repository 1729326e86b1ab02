"""The keys of the context tokens that all members of a cluster can verify."""

from __future__ import annotations

from collections.abc import Sequence

from dynamo.kernel.coordinator.older_members import OlderMembers
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.wire.context_token import ContextTokens, signing_keys


def tokens_of_cluster(
    secrets: Sequence[str | None], view: ClusterView, older: OlderMembers | None
) -> ContextTokens:
    """Return the signer of tokens. It uses the cluster's secret, or else the key of the layout."""
    if older is not None:
        return older.context_tokens(secrets)
    keys = signing_keys(secrets)
    return ContextTokens(lambda: [key or view.layout.shared_key for key in keys])
