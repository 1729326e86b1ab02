"""One node's view of members whose state and replies a test sets. No other node runs.

It is for the code that gathers the inputs of a rule. Such tests take milliseconds, as
`make mutations` needs.
"""

from collections.abc import Callable, Coroutine
from functools import partial
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock

from dynamo.api.model import Progress
from dynamo.errors import PeerUnreachable
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord
from dynamo.kernel.membership.directory_history import DirectoryHistory, read_history
from dynamo.kernel.membership.peer_health import PeerHealth
from dynamo.kernel.membership.peer_table import PeerState
from dynamo.kernel.model.merging.store_precedence import SeedHistory
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import SPEAKS
from dynamo.kernel.wire.standing import Standing
from tests.support.cluster_node import ScriptedVersions
from tests.support.disk import now

BIRTH = 7
DIRECTORY = 1
"""The id of each member's data directory."""

PARTITIONS = 8
PREPARED = 5
"""The last purge generation that the local directory has stored."""

REFILL = Progress(0, PARTITIONS, 0, 0, None)
"""The progress of a member that has begun to recover its data."""


def make_hello(name: str, **fields: Any) -> NodeInfo:
    """Return the handshake of a healthy member of this release."""
    hello = NodeInfo(
        name=name,
        cluster_name="test",
        partitions=PARTITIONS,
        zone="",
        weight=1.0,
        api="10.0.0.1:8001",
        cluster="10.0.0.1:7000",
        actor=name,
        boot=f"boot of {name}",
        joined=True,
        actors={},
        hints={},
        buckets="",
        objects=0,
        bytes=0,
        birth=BIRTH,
        speaks=SPEAKS,
        standing=Standing(BIRTH),
    )
    return replace(hello, **fields)


def hang(request: object) -> Deferred[Any]:
    """Respond as a member that never does."""
    return Deferred()


def refuse(request: object) -> None:
    """Respond as a member whose port is closed."""
    raise PeerUnreachable("member", "refused the connection")


class StubReadiness:
    stop_reason = ""

    def __init__(self, view: StubView) -> None:
        self._view = view
        self.rollback = SimpleNamespace(is_reset=False)

    @property
    def history(self) -> DirectoryHistory:
        view = self._view
        return read_history(
            view.identity, is_reset=self.rollback.is_reset, was_evicted=view.layouts.was_evicted
        )


class StubView:
    """The `Membership` of the member `name`, in a ring of healthy `members`."""

    def __init__(self, *members: str, name: str = "n1") -> None:
        self.name = name
        self.clock = Clock()
        self.joined = True
        self.layout = Layout().bootstrap(map(RingMember, members), BIRTH)
        self.ring = Ring(self.layout.members, PARTITIONS, 3)
        self.peers = SimpleNamespace(by_name={})
        self.protocol = ScriptedVersions()
        self.layouts = SimpleNamespace(was_evicted=False)
        self.readiness = StubReadiness(self)
        standing = SimpleNamespace(
            current=Standing(BIRTH, PREPARED), merged_at_ms=0, seeds=SeedHistory(), served_at_ms=0
        )
        self.identity = SimpleNamespace(boot="boot", lost=None, standing=standing)
        self.identity.config = SimpleNamespace(cluster=SimpleNamespace(seeds=()))
        self.identity.node_state = SimpleNamespace(is_refilling=False, addresses=())
        self.responders: dict[str, Callable[[Any], Any]] = {}
        """For each member, the function that returns its reply to a request."""
        self.sent: list[tuple[str, Any]] = []
        for member in members:
            if member != name:
                self.add_peer(member)

    def add_peer(self, name: str, **hello: Any) -> PeerState:
        """Let a member complete a handshake with these fields."""
        record = MemberRecord(name, DIRECTORY, f"{name}:7000")
        peer = PeerState(record, self.replica(name), make_hello(name, **hello), PeerHealth.READY)
        self.peers.by_name[name] = peer
        return peer

    def mark_down(self, name: str, liveness: Liveness = Liveness.DEAD) -> None:
        peer = self.peers.by_name[name]
        peer.member = peer.member.with_liveness(liveness)
        peer.health = PeerHealth.DOWN

    def set_health(self, name: str, health: PeerHealth) -> None:
        self.peers.by_name[name].health = health

    def is_healthy(self, name: str) -> bool:
        return name == self.name or self._health_of(name) is PeerHealth.READY

    def is_suspected(self, name: str) -> bool:
        return self._health_of(name) is PeerHealth.SUSPECTED

    def record(self, name: str) -> MemberRecord | None:
        peer = self.peers.by_name.get(name)
        return peer and peer.member

    def replica(self, name: str) -> Any:
        return SimpleNamespace(name=name, call=partial(self._call, name))

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Return the result of a coroutine, after any timeouts for which it waits."""
        outcomes: list[Any] = []
        done = Deferred.fromCoroutine(work)
        done.addBoth(lambda outcome: outcomes.append(outcome) or outcome)
        while not outcomes and (calls := self.clock.getDelayedCalls()):
            self.clock.advance(min(call.getTime() for call in calls) - self.clock.seconds())
        return now(done)

    def _health_of(self, name: str) -> PeerHealth:
        peer = self.peers.by_name.get(name)
        return PeerHealth.DOWN if peer is None else peer.health

    def _call(self, name: str, request: Any) -> Deferred[Any]:
        self.sent.append((name, request))
        return maybeDeferred(self.responders.get(name, refuse), request)
