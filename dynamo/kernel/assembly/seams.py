"""The arguments by which features plug into the kernel while it is built."""

from __future__ import annotations

import attrs

from dynamo.http.site import Audit
from dynamo.kernel.peers.message_table import KERNEL_MESSAGES, MessageTable


@attrs.frozen(kw_only=True)
class Seams:
    """`Seams()` is the kernel alone. `dynamo.node.features` has the values of a whole node."""

    audit: Audit | None = None
    """Called with each answered request of a client."""

    messages: MessageTable = KERNEL_MESSAGES
    """The messages between nodes."""
