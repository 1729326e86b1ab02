"""The answer to the question whether this node may use a member for work.

Gossip only tells that a process is up. Work goes over TCP, and needs a member that knows the same
buckets and keys. So each member has one *standing*, which follows from gossip, from requests and
from handshakes. `TRANSITIONS` lists every way in which it changes.
"""

from __future__ import annotations

from enum import Enum, auto


class Standing(Enum):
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
        return self not in (Standing.AWAY, Standing.UNREACHABLE)

    @property
    def is_greeted(self) -> bool:
        """True if a handshake has succeeded since the member was last given up."""
        return self in (Standing.READY, Standing.DOUBTED)

    def after(self, sign: Sign) -> Standing:
        """Return the standing that follows from news about the member."""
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


_UP = (Standing.GREETING, Standing.READY, Standing.DOUBTED, Standing.UNREACHABLE)

TRANSITIONS: dict[Sign, dict[Standing, Standing]] = {
    Sign.APPEARED: dict.fromkeys(Standing, Standing.GREETING),
    Sign.WENT: dict.fromkeys(Standing, Standing.AWAY),
    Sign.FAILED: {Standing.READY: Standing.DOUBTED},
    Sign.ANSWERED: {Standing.UNREACHABLE: Standing.GREETING},
    Sign.GREETED: {Standing.GREETING: Standing.DOUBTED},
    Sign.CLEARED: {Standing.DOUBTED: Standing.READY},
    Sign.STAYED_SILENT: dict.fromkeys(_UP, Standing.UNREACHABLE),
}
"""For each sign, the standings that it changes, and into what."""
