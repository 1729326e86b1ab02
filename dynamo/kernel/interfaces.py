"""The interfaces by which the upper layers reach a node's data, the members, and the ring.

Replica, Peer        `dynamo.kernel.replica.local` and `dynamo.kernel.peers.remote`
ClusterView          `dynamo.kernel.membership.membership`, which is the `LocalMember` too
SupportedVersions       `dynamo.kernel.membership.protocol_versions`
"""

from collections.abc import Callable
from typing import Literal, Protocol

import attrs
from twisted.internet.defer import Deferred

from dynamo.api.model import DiskSpace, Liveness, Moving, Progress
from dynamo.kernel.quorum.latency import PeerLatency
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.traffic import TrafficReport
from dynamo.runtime.memory_budget import MemoryBudget


@attrs.frozen(kw_only=True)
class MemberStatus:
    """A member as this node knows it, for `GET /v1/cluster`."""

    name: str
    api: str
    """Client API address."""
    cluster: str
    """Inter-node address."""
    zone: str
    """Failure domain. Replicas are placed in distinct zones where possible."""
    weight: float
    """Share of the data, relative to other members."""
    liveness: Liveness
    role: Literal["joining", "active", "leaving"]
    incarnation: int
    """SWIM's incarnation. It rises with every start, and whenever the member refutes a
    suspicion."""
    objects: int
    bytes: int
    hints: int
    """Number of hints that the member stores for other members."""
    last_heard: float | None = None
    """Seconds since this node last heard from the member, None if never or for this node itself."""
    refill: Progress | None = None
    """Progress of disk recovery, or None if no data is missing."""
    version: str | None = None
    """The member's release, or None if it is down or too old to report it."""
    started: float | None = None
    """Start of the process, in seconds since the epoch."""
    disk: DiskSpace | None = None
    traffic: TrafficReport | None = None
    sync: float | None = None
    """Typical fsync latency in seconds."""
    round_trip: float | None = None
    """Round-trip time of the last `hello` request to the member, in seconds."""
    s3: str | None = None
    """S3 API address, or None if S3 is disabled."""
    disks: tuple[HostDisk, ...] = ()
    """The host's disks. Set only on its primary member."""


@attrs.frozen(kw_only=True)
class RingChangeStatus:
    """Progress of a ring change, summed up from the reports of all members."""

    waits_for: tuple[str, ...] = ()
    """Human-readable reasons why the change is blocked, such as owners that are down."""
    transfers: tuple[Moving, ...] = ()
    partitions_left: int = 0
    """Partitions not yet fully transferred to their new owners."""
    partitions_total: int = 0
    """The same when the change began. 0 once all members are ready."""
    bytes: int = 0
    """Bytes copied for this change so far."""
    seconds_left: float | None = None
    """Estimated time until all data is copied, or else verified. None if there is no estimate."""
    records_verified: int = 0
    """Records of leaving members that the new owners have verified."""
    records_left: int = 0
    restart_reason: str = ""
    """Why the verification has last started over, or ""."""
    work_done: int = 0
    """A number that changes while any member makes progress."""
    paused: tuple[str, ...] = ()
    """The hosts whose incoming transfers wait for space, with or without a ring change."""
    paused_by_operator: tuple[str, ...] = ()
    """The hosts that hold up the change because their transfer task is paused."""


DISTANT_S = 0.01
"""Round-trip time in seconds above which requests to a peer are pipelined to hide the latency."""


class Replica(Protocol):
    """Access to the data of one node, which may be this node or a peer."""

    name: str

    @property
    def is_batching(self) -> bool:
        """Return True if a batch is queued for this node, so one more request is almost free."""

    @property
    def latency(self) -> PeerLatency:
        """The node's response times. They are 0 for this node."""

    def call[Reply: PeerReply](self, op: PeerRequest[Reply]) -> Deferred[Reply]:
        """Send one operation to the node and return its reply.

        Errors of the operation are raised, never returned as an `ErrorReply`. If the node itself
        fails, the Deferred fails with `PeerUnreachable` or `PeerProtocolError`.
        """

    def read_chunk(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        """Return the verified bytes of a chunk, or those from `start` up to `stop`.

        Fails with `MissingChunks` if it is absent, and with `Corrupt` if its bytes are wrong. After
        any other `StorageFault`, or a `PeerFault`, an intact copy may still be there.
        """

    def write_chunk(
        self, digest: bytes, data: bytes, upload: bytes = b"", *, is_verified: bool = False
    ) -> Deferred[None]:
        """Store a chunk. It is durable on return if the node references it already, and otherwise
        once the node has stored its record.

        The chunk is pinned until `upload` ends (`dynamo.kernel.storage.records.chunk_pins`). With
        `is_verified`, the local replica skips the digest check; a peer always verifies.
        """


class Peer(Replica, Protocol):
    """A node at a known address. Its name may be unknown until it has answered `hello`."""

    async def hello(self, timeout: float, *, requester: str = "") -> NodeInfo:
        """Fetch the node's `NodeInfo`. Raises `PeerUnreachable` or `PeerProtocolError`.

        If `requester` is given, per-member fields cover only that member, which keeps the response
        small.
        """

    def fail_pending(self) -> None:
        """Fail all pending requests to this node, because it is down."""

    async def exchange_state(self, state: bytes, timeout: float) -> bytes:
        """Exchange full membership lists with the peer (SWIM push-pull)."""


class SupportedVersions(Protocol):
    """The protocol versions that members support (`dynamo.kernel.membership.protocol_versions`)."""

    @property
    def met(self) -> tuple[int, ...]: ...
    def all_support(self, version: int) -> bool: ...
    def members_before(self, version: int) -> list[str]: ...
    def version_of(self, name: str) -> int: ...
    def is_refused(self, name: str) -> bool: ...
    async def raise_min_version(self, version: int) -> None: ...


class ClusterView(Protocol):
    """This node's view of cluster membership and of the ring.

    The ring changes only by consensus. A node that is down still owns its keys.
    """

    name: str
    """This node's name."""
    ring: Ring
    """The ring that reads use."""
    second_ring: Ring | None
    """During a ring change, the other ring on which writes must also reach a quorum."""
    transfers: MemoryBudget
    """Memory budget for chunks being repaired, rebalanced or erasure-coded."""

    @property
    def revision(self) -> int:
        """Return a number that changes whenever the ring or the health of any member changes."""

    @property
    def protocol(self) -> SupportedVersions:
        """Return the protocol versions that the members support."""

    @property
    def layout(self) -> Layout:
        """Return the agreed cluster layout, from which `ring` and `second_ring` are derived."""

    @property
    def min_layout(self) -> int:
        """Return the oldest layout version under which this node still accepts peer requests."""

    def fence(self) -> MessageOrigin | None:
        """Return a fencing token with which peers can reject all earlier requests of this node.

        Return None until this process has claimed an incarnation.
        """

    @property
    def joined(self) -> bool:
        """Return True if this node has joined its cluster and may serve requests."""

    def not_joined_reason(self) -> str:
        """Return a human-readable reason why this node cannot serve yet."""

    def is_healthy(self, name: str) -> bool:
        """Return True if the failure detector considers the member healthy."""

    def is_suspected(self, name: str) -> bool:
        """Return True if the member is suspected: it is still queried, but not relied on."""

    def may_respond(self, name: str) -> bool:
        """Return True if the member is suspected, or may have recovered unnoticed by gossip."""

    def downtime_s(self, name: str) -> float:
        """Return for how long this node has known a member to be dead or stopped, or 0."""

    def replica(self, name: str) -> Replica:
        """Return access to the data of a member, which may be this node."""

    def members(self) -> list[MemberStatus]:
        """Return the status of all known members, this node included, sorted by name."""

    async def refresh(self) -> None:
        """Poll all live members for their current state, with a short timeout."""

    def hint_holders(self) -> tuple[str, ...]:
        """Return the members that may store hints for this node."""

    def check_stale(self) -> bool:
        """Return True if this node's cluster metadata may be stale after a pause or a partition.

        Like the other `check_` methods, first detect a pause that has just ended, and start to
        catch up: a request may arrive before the overdue heartbeat fires.
        """

    def check_missed_writes(self) -> bool:
        """Return True if this node is stale, or was paused for long enough to miss a write."""

    def silence_grace_s(self) -> float:
        """Return for how long a live member may be silent because the whole cluster is busy."""

    def may_be_read_early(self) -> bool:
        """Return True if peers may already read from the pending ring while this node is still
        receiving its data for that ring."""

    async def catch_up(self) -> None:
        """Refresh stale bucket metadata, access keys and layout from the other members.

        Members that do not respond within a second are skipped, so this is not enough to authorize.
        """

    def check_missed_metadata(self) -> bool:
        """Return True if `require_metadata` must precede a decision by the bucket table."""

    async def require_metadata(self, *, needs_tcp: bool = False) -> None:
        """Wait until no reachable member can have newer buckets, access keys or permissions.

        Raises `NotReady` if that takes too long. Without a reachable member, it returns. With
        `needs_tcp`, a member to which TCP connections fail is not reachable, although it gossips.
        """

    def report_request(self, name: str, ok: bool, address: str = "") -> None:
        """Tell the failure detector whether a request to a member succeeded.

        The outcome is ignored if the request went to an `address` that the member has left.
        """

    def send_reminder(self, name: str) -> Deferred[None]:
        """Notify a member that it missed a bucket change and must catch up before serving.

        The Deferred fires within a second, or longer with gossip timings for slow networks.
        """

    def watch_members(self, watcher: Callable[[str, Liveness], None]) -> None:
        """Call `watcher(name, liveness)` whenever the liveness of a member changes."""


class LocalMember(ClusterView, Protocol):
    """The view of this node that the peer transport needs. `Membership` implements it."""

    def origin(self) -> MessageOrigin | None:
        """Return the sender header for the next outgoing message."""

    def merge_blocker(self, origin: MessageOrigin | None) -> str:
        """Return why the sender may only list buckets while its cluster merges, or ""."""

    def record_origin(self, origin: MessageOrigin) -> None:
        """Record the commit number and layout version in the header of a peer's message."""

    def refusal_reason(
        self, origin: MessageOrigin | None, *, has_records: bool, reaches_outdated: bool
    ) -> str:
        """Return why a batch comes from another cluster, or one side is outdated, or ""."""

    def speaks_tls(self, name: str) -> bool:
        """Return True if a member accepts TLS. `name` is empty for a seed not yet identified."""

    def handle_hello(self, requester: str) -> NodeInfo:
        """Return this node's `NodeInfo`, and record that a peer has reached the TCP port."""

    def handle_exchange(self, body: bytes) -> bytes:
        """Merge a peer's membership list and return this node's. Raises `BadDatagram`."""
