"""Tells a slow client from a stalled one.

TCP, rate limiters and busy machines move data in bursts, so a pause is not yet a stall. A client
that has continued after earlier pauses is granted longer ones.
"""

import attrs

SENDER_PAUSE_S = 2.0
READER_PAUSE_S = 3.0
"""The pauses granted to a new client. A reader's progress shows only when its window reopens."""

PAUSE_S_MAX = 15.0

BYTES_PER_S_MIN = 4096
"""A sender below this average counts as stalled, or a trickle could hold memory forever."""

DEBT_S_MAX = 1.0
"""How far a sender can fall behind that rate, so that it recovers quickly from a stall."""


@attrs.define(eq=False, repr=False)
class ClientProgress:
    """The progress of one connection's client."""

    since: float = 0.0
    """When the client last progressed, or the node began to wait for it."""
    _waited_s: float = 0.0
    """The sum of the pauses after which the client continued."""
    _credit_s: float = 0.0
    """The pause that the received bytes have paid for."""

    def begin_message(self, now: float) -> None:
        """Begin to wait for headers or a body, of which nothing has arrived."""
        self.since = now
        self._credit_s = 0.0

    def record_received(self, size: int, now: float) -> None:
        credit_s = max(self._credit_s - (now - self.since), -DEBT_S_MAX)
        self.end_pause(now)
        self._credit_s = min(credit_s + size / BYTES_PER_S_MIN, self._extend_pause(SENDER_PAUSE_S))

    def end_pause(self, now: float) -> None:
        self._waited_s += now - self.since
        self.since = now

    def sender_stalls_at(self) -> float:
        return self.since + self._credit_s

    def reader_stalls_at(self, last_sent_at: float) -> float:
        """`last_sent_at` is when the operating system last sent data to the client."""
        return max(self.since, last_sent_at) + self._extend_pause(READER_PAUSE_S)

    def _extend_pause(self, pause_s: float) -> float:
        return min(pause_s + self._waited_s, PAUSE_S_MAX)
