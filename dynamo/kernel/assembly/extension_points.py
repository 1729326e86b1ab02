"""The arguments by which features plug into the kernel while it is built."""

from __future__ import annotations

from collections.abc import Callable

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.http.site import Audit
from dynamo.kernel.coordinator.extension_points import CoordinatorSeams
from dynamo.kernel.coordinator.older_members import OlderMembers
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.peers.message_table import KERNEL_MESSAGES, MessageTable


@attrs.frozen(kw_only=True)
class Seams:
    """`Seams()` is the kernel alone. `dynamo.node.features` has the values of a whole node."""

    audit: Audit | None = None
    """Called with each request of a client when it has ended."""

    messages: MessageTable = KERNEL_MESSAGES
    """The messages between nodes."""

    older_members: Callable[[ClusterView, IReactorTime], OlderMembers] | None = None
    """The class that lets the node work with members of the first release."""

    coordinator: Callable[[Replicas], CoordinatorSeams] = lambda replicas: CoordinatorSeams()
    """Builds the features that take part in reads and writes, on the kernel's `Replicas`."""

    is_listened: Callable[[BucketProperties, int], bool] = lambda properties, now_ms: False
    """Return True if each delete in a bucket needs an id and a stamp, because somebody follows its
    changes (`dynamo.features.feed.rules.subscriptions.is_listened`)."""
