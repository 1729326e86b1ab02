"""Decides when the queue of an access key is overloaded.

A long queue is no reason to refuse. It may be a burst, or many clients that each wait for their
response. It is an overload once it does harm: clients give up, a request has waited for `QUEUE_S`,
or connections run out while one has waited for `REQUEST_S`. The newest request then starts first,
and old ones are refused. A shorter queue without connections refuses only what does not fit.
"""

from math import inf

import attrs

SHORT_WAIT_S = 0.5
"""The longest wait during an overload. A node that refused at once would have the fewest
connections, so a load balancer would send it the whole excess."""

OVERLOAD_S = 60.0
"""An overload ends with an empty queue, or after this time. Otherwise a fixed number of clients
could sustain it with their retries."""

CONNECTIONS_SHARE = 0.95
"""Connections run out when this share of them waits."""

ABANDONED_SHARE = 0.02
SAMPLE_SIZE = 200
"""Clients give up if they have abandoned that share of about this many recent requests."""


@attrs.define(eq=False)
class AbandonmentMeter:
    """Detects that requests get their turn just as their clients give up, which wastes all work.

    Only a client that leaves shortly before or after its turn counts, and that must go on for
    `SHORT_WAIT_S`. An application that is killed, or that has a much shorter timeout, thus causes
    no refusals for others with the same key. Nor does one that half-closes after each request.
    """

    _share: float = 0.0
    _excessive_since: float = inf

    def count_turn(self) -> None:
        self._share -= self._share / SAMPLE_SIZE
        if self._share <= ABANDONED_SHARE:
            self._excessive_since = inf

    def count_abandonment(self, now: float, age_s: float, wait_s: float) -> bool:
        """Count a client that has left `age_s` after its request. Return True for an overload.

        `wait_s` is the age of the oldest request in the queue.
        """
        is_near_turn = -SHORT_WAIT_S < age_s - wait_s < 2 * SHORT_WAIT_S
        if age_s < SHORT_WAIT_S or not is_near_turn:
            return False
        self._share += 1 / SAMPLE_SIZE
        if self._share > ABANDONED_SHARE:
            self._excessive_since = min(self._excessive_since, now)
        return now - self._excessive_since >= SHORT_WAIT_S
