"""Peer messages for reading the change feed, handled by `responder`."""

from dynamo.features.feed.rules.page import MemberNews
from dynamo.features.feed.rules.position import Scope
from dynamo.features.feed.rules.replica_states import FileCopy
from dynamo.kernel.wire.message import PeerReply, PeerRequest, RequestLane

FEEDS = RequestLane(2)


class FeedReadReply(PeerReply, frozen=True, tag=70):
    news: MemberNews


class FeedRead(PeerRequest[FeedReadReply], frozen=True, tag=70):
    """Read the next entries of a member's change log, creating the log if necessary."""

    lane = FEEDS

    bucket_id: bytes
    scope: Scope
    after: int
    """The consumer's offset in the log, or 0 if it has none."""

    limit: int
    passed: bytes | None = None
    """During a full scan of this member, the key after which to continue."""

    waiter: str = ""
    """The member to notify with `FeedWake` of the next entry, if none is available now."""


class FeedLookReply(PeerReply, frozen=True, tag=71):
    copies: tuple[FileCopy, ...]
    """One replica per requested file, in order. Truncated if the reply would be too large."""


class FeedLook(PeerRequest[FeedLookReply], frozen=True, tag=71):
    """Read a member's replicas of some files, without content."""

    lane = FEEDS
    needs_same_ring = True

    bucket_id: bytes
    scope: Scope
    files: tuple[bytes, ...]
    after: int
    """The log offset after which to check each file for newer entries, or 0 to skip the check."""

    order: int
    """The page's highest sequence number. The member records it, so later pages get higher ones."""


class FeedWakeReply(PeerReply, frozen=True, tag=72):
    pass


class FeedWake(PeerRequest[FeedWakeReply], frozen=True, tag=72):
    """Notify a long-polling member that the sender's change log has a new entry."""

    lane = FEEDS

    bucket_id: bytes


MESSAGES = (FeedRead, FeedLook, FeedWake, FeedReadReply, FeedLookReply, FeedWakeReply)
