"""The timings of the membership protocol, and three ready-made sets of them.

Use `lan` for machines in one building, `wan` for clusters across regions, and `local` for
processes on one machine and for tests. In the formulas, n is the number of members believed to be
up.

The time from a crash until all members hold the node dead is the sum of four parts:

- the wait for the first probe of the crashed node, which is `probe_interval` on average;
- `probe_deadline`, or a little more than `probe_timeout` if the node's port refuses connections;
- the shortest suspicion, or `refused_share` of it if the port refuses connections;
- a few times `gossip_interval` until the news has spread.
"""

from __future__ import annotations

import attrs


@attrs.frozen(kw_only=True)
class GossipSettings:
    """All timings of the protocol. Times are in seconds unless the name says otherwise."""

    probe_interval: float = 1.0
    """Time between two probes by one member, multiplied by (health score + 1). Each probe of a
    healthy member takes 2 packets, a ping and an ack. Half the interval doubles the traffic and
    halves the time until a crash is noticed."""

    probe_timeout: float = 0.3
    """Time until a ping counts as unanswered, multiplied by (health score + 1). Then helpers and
    TCP are tried. It should exceed the round trip plus the usual pauses of a process."""

    probe_deadline: float = 0.7
    """Time from the ping to the suspicion, multiplied by (health score + 1). The helpers get what
    is left of it after `probe_timeout`. It is at most `probe_interval`, so that probes do not pile
    up."""

    nack_share: float = 0.8
    """Share of the helpers' time after which a helper reports that it has no answer. It is below 1
    so that the nack arrives before the deadline. A missing nack would count against the prober's
    own health."""

    indirect_probes: int = 3
    """Number of helpers that are asked if a ping is not answered. More helpers tolerate more
    packet loss, and each costs a packet."""

    stream_probe: bool = True
    """True if peer HTTP is tried together with the helpers. If not, a member whose UDP port is
    blocked is held dead."""

    suspicion_multiplier: float = 1.6
    """The shortest suspicion lasts this * max(1, log10 n) * `probe_interval`. In that time the
    suspect has to hear of the suspicion and refute it. A lower value finds crashes sooner, but
    also takes shorter pauses for crashes."""

    suspicion_max_multiplier: float = 6.0
    """Length of the longest suspicion in units of the shortest. A suspicion lasts that long if no
    other member confirms it."""

    confirmations: int = 3
    """Number of members besides the first accuser that must share a suspicion to make it as short
    as possible. More protect better against a few members that are unhealthy themselves. In a
    cluster of fewer than this + 2 members, every suspicion has the shortest length."""

    refused_share: float = 0.5
    """Share of the shortest suspicion that is left if the suspect's port refuses a TCP connection.
    Then the process is gone, although its host is up. 1 means no difference."""

    awareness_max: int = 8
    """Number of health scores. The least healthy member probes this many times slower. 1 switches
    the health score off."""

    gossip_interval: float = 0.2
    """Time between two gossip rounds while there are updates to spread. The first round after a
    new update starts at once. Without updates there are no rounds."""

    gossip_fanout: int = 3
    """Number of members that get the updates in one round. An update reaches all members in about
    log n / log fanout rounds."""

    gossip_to_dead: float = 30.0
    """Time for which a dead member still gets the updates, so that it can refute at once if it is
    up."""

    retransmit_multiplier: int = 4
    """Each member sends an update this * ceil(log10(n + 1)) times."""

    exchange_interval: float = 30.0
    """Time between two full exchanges with a random member. Above 32 members it is multiplied by
    ceil(log2 n - 5) + 1. Full exchanges repair what gossip missed."""

    reconnect_interval: float = 10.0
    """Time between two attempts to reach a lost member or a silent seed. A lost member is dead or
    was stopped. Each of them is tried in turn, and the attempts never end. After a network
    partition, the two sides find each other within about this time."""

    seed_interval: float = 1.0
    """Time between the first attempts to join while no seed has answered. It grows to 4 times
    this."""

    name_patience: float = 60.0
    """Time for which a new node waits for another holder of its name to be found dead. Then it
    stops."""

    remember_patience: float = 10.0
    """Time for which a member known from disk may remain unmentioned after a start. Then it is
    suspected."""

    leave_linger: float = 1.0
    """Time for which a leaving member still announces its leave and answers pings."""

    tombstone_seconds: float = 86400.0
    """Time for which a member that left is remembered, so that old news about it can be
    recognised. It should exceed the time for which any member is away and comes back with old
    records."""

    tombstone_max: int = 1024
    """Number of left members that are remembered at most. The same limit holds for dead members."""

    stall_min: float = 0.15
    """If a wake-up comes later than this, the process itself did not run. Then all deadlines are
    put off by the delay, so that no peer is accused for answers that could not be read."""

    persist_delay: float = 1.0
    """Changes of the member list within this time are stored together."""

    lifeguard: bool = True
    """False switches to plain SWIM, for comparison. Then there are no health scores, nacks,
    confirmations, extra probes of suspects, probes over TCP or postponed deadlines, and a suspect
    is not told first."""

    def __attrs_post_init__(self) -> None:
        for wrong, why in (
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
            if wrong:
                raise ValueError(f"gossip settings: it must hold that {why}")


LAN = GossipSettings()
"""For round trips below a few milliseconds, and processes that pause for less than 0.3 s."""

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
    remember_patience=60.0,
    leave_linger=3.0,
    stall_min=0.5,
)
"""For round trips up to a second, and some packet loss."""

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
    remember_patience=3.0,
    leave_linger=0.5,
    stall_min=0.05,
)
"""For processes on one machine. Crashes are found fast, at eight packets a second for each
member."""

PROFILES = {"lan": LAN, "wan": WAN, "local": LOCAL}
"""The profiles by the name used in `gossip.profile` of the configuration."""
