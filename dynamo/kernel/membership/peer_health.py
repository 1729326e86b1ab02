"""The state machine that decides whether a member is used for reads and writes.

Gossip shows only that a process is up. Requests also need working TCP and synchronised bucket
metadata, so `PeerHealth` combines gossip, request failures and handshakes.
"""

from __future__ import annotations

from enum import Enum, auto


class PeerHealth(Enum):
    """A member's usability, as seen by this node."""

    AWAY = auto()
    """Dead or stopped. Fallbacks replace it."""
    GREETING = auto()
    """Up, but the handshake is pending. It receives requests, and so does a fallback."""
    READY = auto()
    """Healthy."""
    DOUBTED = auto()
    """Suspected by gossip or after a failed request. It receives requests, and so does a
    fallback."""
    UNREACHABLE = auto()
    """Up according to gossip, but unresponsive over TCP. Fallbacks replace it."""

    @property
    def is_asked(self) -> bool:
        """True if requests go to the member, and work may wait for it."""
        return self not in (PeerHealth.AWAY, PeerHealth.UNREACHABLE)

    @property
    def is_greeted(self) -> bool:
        """True if a handshake has succeeded since the member was last down or unreachable."""
        return self in (PeerHealth.READY, PeerHealth.DOUBTED)

    def after(self, sign: Sign) -> PeerHealth:
        """Return the next state after an observation."""
        return TRANSITIONS[sign].get(self, self)


class Sign(Enum):
    """An observation about a member: the input of the `PeerHealth` state machine."""

    APPEARED = auto()
    """Gossip reports that the member has joined or returned."""
    WENT = auto()
    """Gossip reports that the member is dead or stopped."""
    FAILED = auto()
    """Gossip suspects the member, or a request to it failed."""
    ANSWERED = auto()
    """The member responded over TCP."""
    GREETED = auto()
    """A handshake has succeeded."""
    CLEARED = auto()
    """A handshake has succeeded, it is not suspect, and no request has failed for a second."""
    STAYED_SILENT = auto()
    """The member has not responded to handshakes for several seconds."""


_UP = (PeerHealth.GREETING, PeerHealth.READY, PeerHealth.DOUBTED, PeerHealth.UNREACHABLE)

TRANSITIONS: dict[Sign, dict[PeerHealth, PeerHealth]] = {
    Sign.APPEARED: dict.fromkeys(PeerHealth, PeerHealth.GREETING),
    Sign.WENT: dict.fromkeys(PeerHealth, PeerHealth.AWAY),
    Sign.FAILED: {PeerHealth.READY: PeerHealth.DOUBTED},
    Sign.ANSWERED: {PeerHealth.UNREACHABLE: PeerHealth.GREETING},
    Sign.GREETED: {PeerHealth.GREETING: PeerHealth.DOUBTED},
    Sign.CLEARED: {PeerHealth.DOUBTED: PeerHealth.READY},
    Sign.STAYED_SILENT: dict.fromkeys(_UP, PeerHealth.UNREACHABLE),
}
"""For each observation, old state to new state. Unlisted states do not change."""
