"""Decides when the queue of an access key is overloaded.

A long queue is no reason to refuse. It may be a burst, or many clients that each wait for their
response. It is an overload once it does harm: clients give up, a request has waited for `QUEUE_S`,
or connections run out. The newest request then starts first, and old ones are refused.
"""

from math import inf

import attrs

SHORT_WAIT_S = 0.5
"""The longest wait during an overload. A node that refused at once would have the fewest
connections, so a load balancer would send it the whole excess."""

OVERLOAD_S = 60.0
"""An overload ends with an empty queue, or after this time. Otherwise a fixed number of clients
could sustain it with their retries."""

CONNECTIONS_SHARE = 0.75
"""Connections run out when this share of them waits."""

ABANDONED_SHARE = 0.02
SAMPLE_SIZE = 200
"""Clients give up if they have abandoned that share of about this many recent requests."""


@attrs.define(eq=False)
class AbandonmentMeter:
    """Detects that requests get their turn just as their clients give up, which wastes all work.

    Only a client that has left within `SHORT_WAIT_S` before its turn counts, and that must go on
    for longer. One application that is killed, or that has a much shorter timeout, thus causes no
    refusals for others with the same key.
    """

    _share: float = 0.0
    _excessive_since: float = inf

    def count_turn(self, now: float, queued_at: float, left_at: float) -> bool:
        """Count a request whose turn has come. Return True for an overload."""
        # A client that half-closes right after its request has not given up.
        is_abandoned = 0 <= now - left_at < min(SHORT_WAIT_S, left_at - queued_at)
        self._share += (is_abandoned - self._share) / SAMPLE_SIZE
        is_excessive = self._share > ABANDONED_SHARE
        self._excessive_since = min(self._excessive_since, now) if is_excessive else inf
        return is_abandoned and now - self._excessive_since >= SHORT_WAIT_S
