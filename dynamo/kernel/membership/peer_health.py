"""The answer to the question whether this node may use a member for work.

Gossip only tells that a process is up. Work goes over TCP, and needs a member that knows the same
buckets and keys. So each member has one `PeerHealth`, which follows from gossip, from requests and
from handshakes. `TRANSITIONS` lists every way in which it changes.
"""

from __future__ import annotations

from enum import Enum, auto


class PeerHealth(Enum):
    """The way in which this node treats a member."""

    AWAY = auto()
    """It is dead or stopped. Other members take its place."""
    GREETING = auto()
    """It has appeared, and no handshake has succeeded since. It is asked, with a fallback."""
    READY = auto()
    """This node relies on it."""
    DOUBTED = auto()
    """It is suspect, or a request to it has failed. It is asked, with a fallback."""
    UNREACHABLE = auto()
    """It is up, but has not answered over TCP for seconds. Other members take its place."""

    @property
    def is_asked(self) -> bool:
        """True if requests go to the member, and work may wait for it."""
        return self not in (PeerHealth.AWAY, PeerHealth.UNREACHABLE)

    @property
    def is_greeted(self) -> bool:
        """True if a handshake has succeeded since the member was last given up."""
        return self in (PeerHealth.READY, PeerHealth.DOUBTED)

    def after(self, sign: Sign) -> PeerHealth:
        """Return the health that follows from news about the member."""
        return TRANSITIONS[sign].get(self, self)


class Sign(Enum):
    """A piece of news about a member."""

    APPEARED = auto()
    """Gossip says that it is new, or back."""
    WENT = auto()
    """Gossip says that it is dead or stopped."""
    FAILED = auto()
    """Gossip suspects it, or a request to it has failed."""
    ANSWERED = auto()
    """It has answered over TCP."""
    GREETED = auto()
    """A handshake has succeeded."""
    CLEARED = auto()
    """A handshake has succeeded, it is not suspect, and no request has failed for a second."""
    STAYED_SILENT = auto()
    """It has answered no handshake for some seconds."""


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
"""For each sign, the states that it changes, and into what."""
