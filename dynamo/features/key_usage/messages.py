"""Peer messages for reading a member's record of the keys in use."""

from dynamo.features.key_usage.rules import KeyUseRecord
from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class KeyUseReply(PeerReply, frozen=True, tag=207):
    record: KeyUseRecord
    now_ms: int
    """The time by the clock that has dated the record."""

    doubt: str = ""
    """Why the record may lack recent uses, or ""."""


class KeyUseRead(PeerRequest[KeyUseReply], frozen=True, tag=207):
    """Ask a member when it last authenticated each access key."""

    lane = RELAYS


MESSAGES = (KeyUseRead, KeyUseReply)
