"""Peer messages for reading a member's counts."""

from dynamo.features.usage.rules import Rows
from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class UsageReply(PeerReply, frozen=True, tag=125):
    keys: Rows
    buckets: Rows
    age_s: float
    """For how long the member has been counting."""


class UsageRead(PeerRequest[UsageReply], frozen=True, tag=125):
    """Ask a member for the counts of its last minutes."""

    lane = RELAYS

    limit: int
    """The most keys, and the most buckets, to report separately."""


class UsageHistoryReply(PeerReply, frozen=True, tag=126):
    """The counts in each completed step, newest first."""

    keys: list[Rows]
    buckets: list[Rows]


class UsageHistoryRead(PeerRequest[UsageHistoryReply], frozen=True, tag=126):
    """Ask a member how the counts of some keys and buckets are spread over time."""

    lane = RELAYS

    keys: list[str]
    buckets: list[str]


MESSAGES = (UsageRead, UsageReply, UsageHistoryRead, UsageHistoryReply)
