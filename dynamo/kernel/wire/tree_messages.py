"""Inter-node requests and replies that compare Merkle trees, and pull the records that differ.

`dynamo.kernel.replica.tree_responder` handles them.
"""

from dynamo.kernel.wire.message import PeerReply, PeerRequest, RequestLane

TREES = RequestLane(1)
PULLS = RequestLane(2)


class TreeRootsReply(PeerReply, frozen=True, tag=9):
    roots: tuple[bytes, ...]
    """The peer's root of each partition, b"" if it is not known yet."""

    incomplete: tuple[int, ...] = ()
    """The partitions whose roots the peer sends although it has not recovered them: its disk is
    full, or the sender is recovering too. The sender has to pull them from every other owner."""

    emptied: tuple[int, ...] = ()
    """The partitions that the peer has lost with its disk, and not restored from an intact one."""

    awaited: tuple[tuple[bytes, int], ...] = ()
    """The id and previous N of each bucket that the peer has yet to get from the sender, after
    its N was raised."""


class TreeRoots(PeerRequest[TreeRootsReply], frozen=True, tag=12):
    """Compare the Merkle roots of partitions, for the buckets with one replication factor."""

    lane = TREES

    sender: str
    of: int
    """The cluster's partition count, according to the sender."""

    copies: int
    """Replication factor of the compared buckets."""

    partitions: tuple[int, ...]
    roots: tuple[bytes, ...]
    """The sender's root hash of each partition."""

    refills: bool = False
    """True if the sender is recovering lost data. It then wants the roots even if the peer is
    recovering too."""

    basis: str = ""
    """Digest of the bucket table that the sender's trees are based on, or "" if unknown. A peer
    with a different table returns no roots, because its trees cover other keys."""

    unrepaired: int = 0
    """Number of keys that still differ after a repair by the sender, because no member has their
    content. All others were equal."""

    takes_incomplete: bool = False
    """True if the sender is a new owner that handles `TreeRootsReply.incomplete`."""


class TreeLevelReply(PeerReply, frozen=True, tag=10):
    hashes: bytes
    """Eight bytes for each child, in order."""


class TreeLevel(PeerRequest[TreeLevelReply], frozen=True, tag=13):
    """Request the child hashes of these Merkle tree nodes. The root is level 0."""

    lane = TREES

    copies: int
    partition: int
    level: int
    nodes: tuple[int, ...]


class TreeKeysReply(PeerReply, frozen=True, tag=11):
    keys: tuple[tuple[bytes, bytes, int], ...]
    """Bucket id, key and fingerprint of each key, ordered by position."""

    last: bytes = b""
    """The hash position at which to resume, or b"" if the list is complete."""


class TreeKeys(PeerRequest[TreeKeysReply], frozen=True, tag=14):
    """List the keys and fingerprints in these Merkle leaves, resuming after a hash position."""

    lane = TREES

    copies: int
    partition: int
    leaves: tuple[int, ...]
    after: bytes = b""


class PullReply(PeerReply, frozen=True, tag=12):
    records: tuple[bytes, ...]
    """Encoded records in request order; b"" for a missing one. The list is truncated to fit the
    message, but has at least one entry."""

    share: float = 1.0
    """Fraction of time that the peer allows background work. The puller throttles itself to it."""


class Pull(PeerRequest[PullReply], frozen=True, tag=15):
    """Request the full records of these (bucket id, key) pairs."""

    lane = PULLS

    keys: tuple[tuple[bytes, bytes], ...]


MESSAGES = (
    TreeRoots,
    TreeLevel,
    TreeKeys,
    Pull,
    TreeRootsReply,
    TreeLevelReply,
    TreeKeysReply,
    PullReply,
)
