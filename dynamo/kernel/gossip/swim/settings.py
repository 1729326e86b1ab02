"""Gossip timings, with the profiles `lan`, `wan` and `local`. Below, n is the live member count.

The time from a crash until all members consider the node dead is the sum of:

- the wait for the first probe, `probe_interval` on average;
- `probe_deadline`, or slightly more than `probe_timeout` if connections are refused;
- the minimum suspicion timeout, or `refused_share` of it if connections are refused;
- a few `gossip_interval`s for dissemination.
"""

import attrs


@attrs.frozen(kw_only=True)
class GossipSettings:
    """All timings of the protocol. Times are in seconds unless the name says otherwise."""

    probe_interval: float = 1.0
    """Interval between a member's probes, multiplied by (health score + 1). Halving it doubles the
    traffic (2 packets per probe) and halves the detection time."""

    probe_timeout: float = 0.3
    """Ping timeout before indirect and TCP probes start, multiplied by (health score + 1). Should
    exceed the round-trip time plus typical process pauses."""

    probe_deadline: float = 0.7
    """Time from ping to suspicion, multiplied by (health score + 1). At most `probe_interval`, so
    that probes do not pile up."""

    nack_share: float = 0.8
    """Fraction of the indirect probe timeout after which a relay sends a nack. Must be below 1,
    since a late nack counts against the prober's health."""

    indirect_probes: int = 3
    """Number of relays per indirect probe. More tolerate more packet loss, at a packet each."""

    stream_probe: bool = True
    """Also probe over peer HTTP. If False, a member with a blocked UDP port is declared dead."""

    suspicion_multiplier: float = 1.6
    """The minimum suspicion timeout is this * max(1, log10 n) * `probe_interval`. Lower values
    detect crashes sooner, but mistake shorter pauses for crashes."""

    suspicion_max_multiplier: float = 6.0
    """The timeout of an unconfirmed suspicion, as a multiple of the minimum."""

    confirmations: int = 3
    """Independent confirmations that reduce the suspicion timeout to its minimum. More tolerate
    more unhealthy accusers. Clusters smaller than this + 2 always use the minimum."""

    refused_share: float = 0.5
    """Factor applied to the minimum suspicion timeout if the suspect refuses TCP connections."""

    awareness_max: int = 8
    """Maximum factor by which an unhealthy member slows its probes. 1 disables the health score."""

    gossip_interval: float = 0.2
    """Minimum interval between gossip rounds, which run only while updates are queued."""

    gossip_fanout: int = 3
    """Recipients per gossip round. An update spreads in about log n / log fanout rounds."""

    gossip_to_dead: float = 30.0
    """How long a member declared dead still receives gossip, so that it can refute."""

    retransmit_multiplier: int = 4
    """Each member sends an update this * ceil(log10(n + 1)) times."""

    exchange_interval: float = 30.0
    """Interval between full state exchanges with a random member, which repair missed updates.
    Above 32 members it is multiplied by ceil(log2 n - 5) + 1."""

    reconnect_interval: float = 10.0
    """Interval between attempts to reach dead or stopped members and unresponsive seeds, round
    robin and indefinitely. A healed network partition is detected in about this time."""

    seed_interval: float = 1.0
    """Initial retry delay while no seed has responded. Backs off to 4 times this value."""

    name_conflict_timeout: float = 60.0
    """How long a new node waits for a member with the same name to be declared dead."""

    remembered_timeout: float = 10.0
    """Time after startup until a persisted member that no peer has reported is suspected."""

    leave_linger: float = 1.0
    """How long a stopping member keeps announcing its shutdown and answering pings."""

    tombstone_seconds: float = 86400.0
    """Retention of a departed member's record, so that stale gossip cannot resurrect it. Should
    exceed the longest downtime of any member."""

    tombstone_max: int = 1024
    """Maximum number of records retained for left members, and separately for dead ones."""

    stall_min: float = 0.15
    """Timer lateness that indicates a local pause. All deadlines are then postponed, so that no
    peer is suspected because of unread acks."""

    persist_delay: float = 1.0
    """Delay for batching writes of the member list."""

    lifeguard: bool = True
    """False selects plain SWIM, for comparison: no health score, nacks, confirmations, extra
    probes, TCP probes, pause compensation or buddy system."""

    def __attrs_post_init__(self) -> None:
        for is_violated, constraint in (
            (not 0 < self.probe_timeout < self.probe_deadline, "probe_timeout < probe_deadline"),
            (self.probe_deadline > self.probe_interval, "probe_deadline <= probe_interval"),
            (not 0 < self.nack_share < 1, "0 < nack_share < 1"),
            (self.indirect_probes < 0, "indirect_probes >= 0"),
            (self.suspicion_multiplier <= 0, "suspicion_multiplier > 0"),
            (self.suspicion_max_multiplier < 1, "suspicion_max_multiplier >= 1"),
            (self.confirmations < 0, "confirmations >= 0"),
            (not 0 < self.refused_share <= 1, "0 < refused_share <= 1"),
            (self.awareness_max < 1, "awareness_max >= 1"),
            (self.gossip_interval <= 0 or self.gossip_fanout < 1, "gossip is possible"),
            (self.retransmit_multiplier < 1, "retransmit_multiplier >= 1"),
            (min(self.exchange_interval, self.reconnect_interval) <= 0, "intervals > 0"),
            (self.seed_interval <= 0 or self.stall_min <= 0, "seed_interval, stall_min > 0"),
            (self.tombstone_max < 1, "tombstone_max >= 1"),
        ):
            if is_violated:
                raise ValueError(f"gossip settings: it must hold that {constraint}")


LAN = GossipSettings()
"""The gossip profile for round trips of a few milliseconds and process pauses below 0.3 s."""

WAN = GossipSettings(
    probe_interval=5.0,
    probe_timeout=2.0,
    probe_deadline=4.5,
    suspicion_multiplier=2.0,
    gossip_interval=0.5,
    gossip_fanout=4,
    gossip_to_dead=60.0,
    exchange_interval=60.0,
    reconnect_interval=30.0,
    seed_interval=3.0,
    remembered_timeout=60.0,
    leave_linger=3.0,
    stall_min=0.5,
)
"""The gossip profile for round trips of up to a second, with some packet loss."""

LOCAL = GossipSettings(
    probe_interval=0.25,
    probe_timeout=0.1,
    probe_deadline=0.22,
    suspicion_multiplier=2.4,
    gossip_interval=0.1,
    gossip_to_dead=15.0,
    retransmit_multiplier=3,
    exchange_interval=15.0,
    reconnect_interval=2.0,
    seed_interval=0.25,
    remembered_timeout=3.0,
    leave_linger=0.5,
    stall_min=0.05,
)
"""The gossip profile for one machine: fast failure detection, at 8 packets/s per member."""

PROFILES = {"lan": LAN, "wan": WAN, "local": LOCAL}
"""The valid values of the `gossip.profile` setting."""
