"""The messages by which a node reads the feed of a bucket from the members.

`dynamo.features.feed.responder` answers them.
"""

from __future__ import annotations

from dynamo.features.feed.rules.page import MemberNews
from dynamo.features.feed.rules.position import Scope
from dynamo.features.feed.rules.replica_states import FileCopy
from dynamo.kernel.wire.message import Lane, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import HOSTS_AND_FEEDS

FEEDS = Lane(2)


class FeedReadReply(PeerReply, frozen=True, tag=70):
    news: MemberNews


class FeedRead(PeerRequest[FeedReadReply], frozen=True, tag=70):
    """Ask a member for the next entries of its log of a bucket. It begins one if it has none."""

    lane = FEEDS
    since = HOSTS_AND_FEEDS

    bucket_id: bytes
    scope: Scope
    after: int
    """The number up to which the reader has read the log, 0 if it does not know the log."""

    limit: int
    passed: bytes | None = None
    """If the member is in a pass, the file after which it names its next ones."""

    waiter: str = ""
    """A member that gets `FeedWake` at the next entry, if there is none now."""


class FeedLookReply(PeerReply, frozen=True, tag=71):
    copies: tuple[FileCopy, ...]
    """One for each file. The last ones are missing if the reply would be too large."""


class FeedLook(PeerRequest[FeedLookReply], frozen=True, tag=71):
    """Ask a member for its copies of some files."""

    lane = FEEDS
    since = HOSTS_AND_FEEDS
    needs_same_ring = True

    bucket_id: bytes
    scope: Scope
    files: tuple[bytes, ...]
    after: int
    """The number for `FileCopy.is_unchanged`, 0 if that is not needed."""

    order: int
    """The highest order of this page, so that later pages get higher ones from any node."""


class FeedWakeReply(PeerReply, frozen=True, tag=72):
    pass


class FeedWake(PeerRequest[FeedWakeReply], frozen=True, tag=72):
    """Tell a member that waits for it that the sender's log of a bucket has a new entry."""

    lane = FEEDS
    since = HOSTS_AND_FEEDS

    bucket_id: bytes


MESSAGES = (FeedRead, FeedLook, FeedWake, FeedReadReply, FeedLookReply, FeedWakeReply)
