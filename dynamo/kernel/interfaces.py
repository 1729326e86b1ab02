"""The interfaces by which the upper layers reach a node's data, the members, and the ring.

Replica, Peer        `dynamo.kernel.replica.local` and `dynamo.kernel.peers.remote`
ClusterView          `dynamo.kernel.membership.membership`, which is the `LocalMember` too
SpokenVersions       `dynamo.kernel.membership.protocol_versions`
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, Protocol

import attrs
from twisted.internet.defer import Deferred

from dynamo.kernel.ring.layout.data_requirements import Moving
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.recovery import Progress
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.message import PeerRequest, Reply
from dynamo.kernel.wire.node_info import DiskSpace, NodeInfo
from dynamo.kernel.wire.traffic import TrafficReport
from dynamo.runtime.memory_budget import MemoryBudget

Liveness = Literal["alive", "suspect", "dead", "left"]


@attrs.frozen(kw_only=True)
class MemberStatus:
    """A member as this node knows it, for `GET /v1/cluster`."""

    name: str
    api: str
    """Address for clients."""
    cluster: str
    """Address for other nodes."""
    zone: str
    """Failure domain. Copies are spread over zones first."""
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
    """Hints that the member keeps for others."""
    last_heard: float | None = None
    """Seconds since this node last heard from the member, None if never or for this node itself."""
    refill: Progress | None = None
    """Recovery of the data from a lost disk, None if nothing is missing."""
    version: str | None = None
    """The release that the member runs. This and the following are None if the member is away, or
    if it runs a release that does not report them."""
    started: float | None = None
    """Start of the process, in seconds since the epoch."""
    disk: DiskSpace | None = None
    traffic: TrafficReport | None = None
    sync: float | None = None
    """Seconds that its disk usually needs to make a write durable."""
    round_trip: float | None = None
    """Seconds that it needed to answer this node's last question about itself."""
    s3: str | None = None
    """Address for clients that speak S3, None if the member does not serve them."""
    disks: tuple[HostDisk, ...] = ()
    """The disks of its host, if it is the first member."""


@attrs.frozen(kw_only=True)
class RingChangeStatus:
    """Progress of a ring change, summed up from the reports of all members."""

    waits_for: tuple[str, ...] = ()
    """Sentences that say what holds the change up, such as owners that are down."""
    transfers: tuple[Moving, ...] = ()
    """Partitions that are being copied now."""
    partitions_left: int = 0
    """Partitions that their new owners do not have completely yet."""
    bytes: int = 0
    """Bytes copied for this change so far."""
    seconds_left: float | None = None
    """Estimated time until all data is copied, None if there is no estimate."""


class Replica(Protocol):
    """Access to the data of one node, which may be this node or a peer."""

    name: str
    """The node's name."""

    @property
    def is_batching(self) -> bool:
        """Return True if requests to this node wait to be sent together.

        One more request then costs almost nothing, so such a node is a good choice.
        """

    def call(self, op: PeerRequest[Reply]) -> Deferred[Reply]:
        """Send one operation to the node and return its reply.

        Errors of the operation are raised, never returned as an `ErrorReply`. If the node itself
        fails, the Deferred fails with `PeerUnreachable` or `PeerBroke`.
        """

    def read_chunk(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        """Return the verified bytes of a chunk, or those from `start` up to `stop`.

        Fails with `MissingChunks` if it is absent, and with `Corrupt` if its bytes are wrong. After
        any other `StorageFault`, or a `PeerFault`, an intact copy may still be there.
        """

    def write_chunk(
        self, digest: bytes, data: bytes, upload: bytes = b"", *, is_verified: bool = False
    ) -> Deferred[None]:
        """Store a chunk. The Deferred fires when the chunk is on the node's disk.

        The node keeps the chunk until the upload ends (`dynamo.kernel.storage.records.chunk_pins`).
        If `is_verified`, the caller has computed the digest from these very bytes, and its own node
        does not do that again. A peer always does.
        """


class Peer(Replica, Protocol):
    """A node at a known address. Its name may be unknown until it has answered `hello`."""

    async def hello(self, timeout: float, *, asker: str = "") -> NodeInfo:
        """Ask the node for its name and state, and wait at most `timeout` seconds.

        If `asker` names a member, the node reports only what it knows of that member, not of all.
        In a large cluster that keeps the answer small. Raises `PeerUnreachable` or `PeerBroke`.
        """

    def give_up(self) -> None:
        """Let all requests that wait for the node fail now, because it went away."""

    async def exchange_state(self, state: bytes, timeout: float) -> bytes:
        """Send this node's whole list of members, and return the peer's."""


class SpokenVersions(Protocol):
    """The versions of the protocol (`dynamo.kernel.wire.protocol`) that the members speak.

    `dynamo.kernel.membership.protocol_versions` documents the methods.
    """

    @property
    def oldest(self) -> int: ...
    @property
    def has_first_release(self) -> bool: ...
    @property
    def has_had_first_release(self) -> bool: ...
    @property
    def met(self) -> tuple[int, ...]: ...
    def all_speak(self, version: int) -> bool: ...
    def members_before(self, version: int) -> list[str]: ...
    def version_of(self, name: str) -> int: ...
    def is_refused(self, name: str) -> bool: ...
    async def raise_oldest(self, version: int) -> None: ...


class ClusterView(Protocol):
    """The members of the cluster as this node knows them, and the ring.

    Only a decision by the members changes the ring. A node that goes down still owns its keys.
    """

    name: str
    """This node's name."""
    ring: Ring
    """The ring that reads use."""
    second_ring: Ring | None
    """A ring that writes have to reach as well while the ring changes, else None
    (`dynamo.kernel.ring.layout.layout`)."""
    transfers: MemoryBudget
    """The memory for chunks that this node copies between members, or computes."""

    @property
    def revision(self) -> int:
        """Return a number that changes whenever the ring or the health of any member changes."""

    @property
    def protocol(self) -> SpokenVersions:
        """Return the versions of the protocol that the members speak."""

    @property
    def layout(self) -> Layout:
        """Return the agreed layout, from which both rings are made."""

    @property
    def min_layout(self) -> int:
        """Return the lowest version of the layout whose requests this node accepts."""

    def fence(self) -> MessageOrigin | None:
        """Return the next message's origin as a fence: peers can refuse all earlier requests.

        Return None until this run has claimed an incarnation.
        """

    @property
    def joined(self) -> bool:
        """Return True if this node has joined its cluster and may serve requests."""

    def why_not_joined(self) -> str:
        """Return one sentence that says what this node waits for before it can serve."""

    def is_healthy(self, name: str) -> bool:
        """Return True if the member seems to be up and should be asked first."""

    def is_doubtful(self, name: str) -> bool:
        """Return True if the member may be down. It is asked, but nothing relies on its answer."""

    def may_answer(self, name: str) -> bool:
        """Return True if the member is doubtful, or may be back before gossip has reported that."""

    def replica(self, name: str) -> Replica:
        """Return access to the data of a member, which may be this node."""

    def members(self) -> list[MemberStatus]:
        """Return the status of all known members, this node included, sorted by name."""

    async def refresh(self) -> None:
        """Ask every member that is up for its current state, and wait briefly for the answers."""

    def hint_holders(self) -> tuple[str, ...]:
        """Return the members that keep hints for this node, or may keep some."""

    def was_away(self) -> bool:
        """Return True if this node may not know yet what the others have changed.

        This is so for a moment after its process stood still, and until it has asked the members
        that it could not reach.
        """

    def may_be_asked_early(self) -> bool:
        """Return True if others may read by the pending ring already, and this node does not have
        all its data for it."""

    async def catch_up(self) -> None:
        """Wait until this node knows the buckets, the keys and the layout of the other members.

        If it was away, it asks each of them once. After a second it goes on without those that have
        not answered.
        """

    def report_request(self, name: str, ok: bool) -> None:
        """Tell the failure detector whether a request to a member succeeded."""

    def remind(self, name: str) -> Deferred[None]:
        """Make a member that has missed a change of a bucket catch up before it serves again.

        The result fires within a second, unless the gossip is set up for slow networks.
        """

    def watch_members(self, changed: Callable[[str, Liveness], None]) -> None:
        """Call `changed(name, liveness)` whenever the liveness of a member changes."""


class LocalMember(ClusterView, Protocol):
    """This node, as the requests from and to peers need it. `Membership` implements it."""

    def origin(self) -> MessageOrigin | None:
        """Return the sender's part of the next message."""

    def note_origin(self, origin: MessageOrigin) -> None:
        """Note what the origin of a message says about its sender."""

    def speaks_tls(self, name: str) -> bool:
        """Return True if a member takes requests over TLS. A seed has no name yet."""

    def answer_hello(self, asker: str) -> NodeInfo:
        """Return the description of this node for a peer, which so has reached its TCP port."""

    def answer_exchange(self, body: bytes) -> bytes:
        """Take over a peer's list of members, and return this node's. Raises `BadDatagram`."""
