"""The state machine that decides whether a member is used for reads and writes.

Gossip shows only that a process is up. Requests also need working TCP and synchronised bucket
metadata, so `PeerHealth` combines gossip, request failures and handshakes.
"""

from enum import Enum, auto


class PeerHealth(Enum):
    """A member's usability, as seen by this node."""

    DOWN = auto()
    """The member is dead or stopped, so its requests go to fallback nodes."""
    HANDSHAKING = auto()
    """The member is up, but its handshake is pending. Requests go to it and to a fallback."""
    READY = auto()
    SUSPECTED = auto()
    """Gossip suspects the member, or a request failed. Requests go to it and to a fallback."""
    UNREACHABLE = auto()
    """The member gossips but does not respond over TCP, so its requests go to fallback nodes."""
    OUTDATED = auto()
    """The member's data directory is outdated, so its requests go to fallback nodes."""
    REFUSED = auto()
    """The member shares no protocol version with this node, so its requests go to fallbacks."""

    @property
    def receives_requests(self) -> bool:
        """True if requests go to the member, and work may wait for it."""
        return self in (PeerHealth.READY, PeerHealth.SUSPECTED, PeerHealth.HANDSHAKING)

    @property
    def has_handshake(self) -> bool:
        """True if a handshake has succeeded since the member was last down or unreachable."""
        return self in (PeerHealth.READY, PeerHealth.SUSPECTED)

    def next_state(self, observation: HealthObservation) -> PeerHealth:
        """Return the next state after an observation."""
        return TRANSITIONS[observation].get(self, self)


class HealthObservation(Enum):
    """An observation about a member: the input of the `PeerHealth` state machine."""

    APPEARED = auto()
    """Gossip reports that the member has joined or returned."""
    WENT_DOWN = auto()
    """Gossip reports that the member is dead or stopped."""
    FAILED = auto()
    """Gossip suspects the member, or a request to it failed."""
    RESPONDED = auto()
    """The member responded over TCP."""
    HANDSHAKE_DONE = auto()
    """A handshake has succeeded."""
    CLEARED = auto()
    """A handshake succeeded, gossip reports the member alive, and no request failed recently."""
    TIMED_OUT = auto()
    """The member has not responded to handshakes for several seconds."""
    FOUND_OUTDATED = auto()
    """The member responded that its data directory is outdated."""
    FOUND_INCOMPATIBLE = auto()
    """The member responded with protocol versions that this node does not accept."""


_UP = tuple(health for health in PeerHealth if health is not PeerHealth.DOWN)

UNUSABLE = tuple(health for health in _UP if not health.receives_requests)
"""The states of a member that gossips, but gets no requests."""

TRANSITIONS: dict[HealthObservation, dict[PeerHealth, PeerHealth]] = {
    HealthObservation.APPEARED: dict.fromkeys(PeerHealth, PeerHealth.HANDSHAKING),
    HealthObservation.WENT_DOWN: dict.fromkeys(PeerHealth, PeerHealth.DOWN),
    HealthObservation.FAILED: {PeerHealth.READY: PeerHealth.SUSPECTED},
    HealthObservation.RESPONDED: dict.fromkeys(UNUSABLE, PeerHealth.HANDSHAKING),
    HealthObservation.HANDSHAKE_DONE: {PeerHealth.HANDSHAKING: PeerHealth.SUSPECTED},
    HealthObservation.CLEARED: {PeerHealth.SUSPECTED: PeerHealth.READY},
    HealthObservation.TIMED_OUT: dict.fromkeys(_UP, PeerHealth.UNREACHABLE),
    HealthObservation.FOUND_OUTDATED: dict.fromkeys(_UP, PeerHealth.OUTDATED),
    HealthObservation.FOUND_INCOMPATIBLE: dict.fromkeys(_UP, PeerHealth.REFUSED),
}
"""The state transition table, by observation. Unlisted states do not change."""
