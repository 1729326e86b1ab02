"""The state machine that decides whether a member is used for reads and writes.

Gossip shows only that a process is up. Requests also need working TCP and synchronised bucket
metadata, so `PeerHealth` combines gossip, request failures and handshakes.
"""

from __future__ import annotations

from enum import Enum, auto


class PeerHealth(Enum):
    """A member's usability, as seen by this node."""

    AWAY = auto()
    """The member is dead or stopped, so its requests go to fallback nodes."""
    GREETING = auto()
    """The member is up, but its handshake is pending. Requests go to it and to a fallback."""
    READY = auto()
    DOUBTED = auto()
    """Gossip suspects the member, or a request failed. Requests go to it and to a fallback."""
    UNREACHABLE = auto()
    """The member gossips but does not respond over TCP, so its requests go to fallback nodes."""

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
    """A handshake succeeded, gossip reports the member alive, and no request failed recently."""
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
"""The state transition table, by observation. Unlisted states do not change."""
