"""The hooks through which features extend the kernel."""

from collections.abc import Callable, Sequence

import attrs

from dynamo.http.site import Audit
from dynamo.kernel.coordinator.extension_points import CoordinatorExtensions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.peers.message_table import KERNEL_MESSAGES, MessageDecoderTable
from dynamo.kernel.wire.context_token import ContextTokenCodec


@attrs.frozen(kw_only=True, repr=False)
class ExtensionPoints:
    """The hooks that features install in the kernel (`dynamo.node.features`). All are optional."""

    audit: Audit | None = None
    """Called after each client request has completed."""

    messages: MessageDecoderTable = KERNEL_MESSAGES
    """The registry of inter-node message types."""

    context_tokens: Callable[[Sequence[str | None], ClusterView], ContextTokenCodec] = (
        ContextTokenCodec
    )
    """Factory of the codec for causal contexts, given the cluster secrets."""

    coordinator: Callable[[Replicas], CoordinatorExtensions] = lambda replicas: (
        CoordinatorExtensions()
    )
    """Factory of the hooks that features add to the read and write paths."""

    has_feed_consumers: Callable[[BucketProperties, int], bool] = lambda properties, now_ms: False
    """Return True if a bucket has change feed subscribers, so deletes need an id and timestamp."""
