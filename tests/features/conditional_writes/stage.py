"""Real nodes that race for one file, while a test decides which of their requests arrive.

Nodes are named by their roles. "1", "2" and "3" own the file, and "4" does if "1" leaves. Clients
use the entry nodes "x", "y" and "z". A file's content is its name, such as "a".

    stage = Stage()
    stage.reach("x", "12", Merge="")     # x reaches two owners, and its merges wait
    stage.create("x", "a")
    stage.reach("x", "123")              # what has waited arrives now
    assert stage.answers() == {"a": 200}
"""

from functools import partial
from itertools import count
from math import inf

import attrs
from twisted.internet.defer import Deferred, fail

from dynamo.errors import DynamoError, NoSuchFile, NotReady, PeerUnreachable, PreconditionFailed
from dynamo.kernel.coordinator.requests import Attempt, RequestOptions
from dynamo.kernel.model.conditions import PermissionGuard
from dynamo.kernel.model.formats.versions import VERSIONING
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES
from dynamo.kernel.peers.api import PeerApi
from dynamo.kernel.wire.peer_messages import Scan
from dynamo.node.messages import PEER_MESSAGES
from dynamo.rest.conditional_requests import build_condition
from sim.oracle.linearizability import ABSENT, ClientCall, find_contradiction
from sim.world.history import etag_of
from tests.kernel.rebalance.test_disk_recovery import refill
from tests.support.cluster import TestCluster, ring_of
from tests.support.links import SILENCE_S, FarPeer
from tests.support.messages import Loner

STEP_S = 0.5
"""Time in which the nodes do all that they can after a step, also to ask a third owner."""


class GatedPeer(FarPeer):
    """A peer whose requests wait on their way until the stage lets them through."""

    def __init__(self, stage, sender, receiver):
        name = stage.names[receiver]
        super().__init__(stage.node(sender), name, stage.cluster.address(name))
        self._stage, self._route = stage, (sender, receiver)

    def call(self, op):
        stage, route = self._stage, (*self._route, type(op).__name__)
        if stage.is_open(*route):
            return super().call(op)
        answer, silence = Deferred(), PeerUnreachable(self.name, "said nothing")
        if isinstance(op, Scan):
            return fail(silence)  # Otherwise the next owner is asked only after seconds.
        self._here.reactor.callLater(SILENCE_S, lambda: answer.called or answer.errback(silence))
        stage.waiting.append((route, partial(self._arrive, op, self._here.view.origin(), answer)))
        return answer

    def _arrive(self, op, origin, answer):
        """Deliver a request, even if its sender has given up, unless a fence refuses it."""
        there = self._stage.node(self._route[1])
        api = PeerApi(
            there.local, Loner(), None, None, PEER_MESSAGES, there.tombstone_responder.fences
        )
        why = api.rejection_reason(origin, {type(op)})
        if not why and (answer.called or not self._here.alive):
            there.local.call(op).addErrback(lambda failure: failure.trap(DynamoError))
        elif not why:
            super().call(op).addBoth(lambda result: answer.called or answer.callback(result))
        elif self._here.alive and not answer.called:
            answer.errback(NotReady(why))


class Stage:
    """Seven nodes, the requests that wait between them, and all that clients were told."""

    def __init__(self, versioning=""):
        self.cluster = cluster = TestCluster(7, partitions=8, conflicts="latest", quorum="strict")
        cluster.found(*cluster.names)
        self.key, self.names = self._cast()
        self.waiting, self.step_s = [], STEP_S
        self._reach, self._repeatable = {}, set()
        self._calls = {}
        self._statuses = {}
        self._requests = {}
        self._reads = count(1)
        if versioning:
            coordinator = self.node("x").coordinator
            cluster.run(coordinator.change_documents("b", lambda _: {VERSIONING: versioning}))
        for role in self.names:
            self._gate(role)

    def _cast(self):
        """Return a key that gets one new owner if its first one leaves, and the nodes by role."""
        cluster = self.cluster
        bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
        for key in map(str, range(100)):
            owners = cluster.ranking(key)[:3]
            ring = ring_of(tuple(n for n in cluster.names if n != owners[0]), cluster.partitions, 3)
            new = set(ring.owners(ring.partition(bucket_id, key.encode()), 3)) - set(owners)
            if len(new) == 1:
                names = dict.fromkeys((*owners, *new, *cluster.names))
                return key, dict(zip("1234xyz", names, strict=True))
        raise AssertionError("no key fits")

    def _gate(self, role):
        view = self.node(role).view
        view.knows_hints = False  # Gossip takes longer than these stories.
        view.far_peers = {name: GatedPeer(self, role, other) for other, name in self.names.items()}

    def node(self, role):
        return self.cluster.nodes[self.names[role]]

    # The network and the nodes.

    def is_open(self, sender, receiver, kind):
        reached, by_kind = self._reach.get(sender, (self.names, {}))
        return receiver in by_kind.get(kind, reached)

    def reach(self, sender, reached="1234xyz", **by_kind):
        """Let a node reach only some others, and with certain kinds of request still others."""
        self._reach[sender] = reached, by_kind
        waiting, self.waiting = self.waiting, []
        for route, arrive in waiting:
            if self.is_open(*route):
                arrive()
            else:
                self.waiting.append((route, arrive))
        self.cluster.pass_time(STEP_S)

    def restart(self, role, *, keep=()):
        """Restart a node. Of its waiting requests, only the kinds in `keep` stay on the way."""
        self.waiting = [each for each in self.waiting if each[0][0] != role or each[0][2] in keep]
        self.cluster.restart(self.names[role])
        self._gate(role)

    def wipe(self, role):
        """Restart a node with an empty disk."""
        self.cluster.wipe(self.names[role]).view.layout = self.node("x").view.layout
        self._gate(role)

    def refill(self, role):
        assert refill(self.cluster, self.node(role))

    def leave(self):
        """Begin the change of the ring in which "4" takes the place of "1"."""
        self.cluster.change(*(name for role, name in self.names.items() if role != "1"))

    # Clients.

    def put(self, at, name, *, wait=True, may_repeat=False):
        self._repeatable |= {name} if may_repeat else set()
        self._write(at, ClientCall(name, 0, 0, None, name), wait)

    def delete(self, at, name, *, wait=True):
        self._write(at, ClientCall(name, 0, 0, None, ABSENT), wait)

    def create(self, at, name, *, wait=True):
        self.replace(at, ABSENT, name, wait=wait)

    def replace(self, at, old, name, *, wait=True):
        self._write(at, ClientCall(name, 0, 0, old, name), wait)

    def move_in(self, at, name, ahead_ms=0):
        """Write as a move does. To other clients, that must look like a plain write."""
        order_stamp = self.node(at).coordinator.replicas.stamp() + (ahead_ms << LOGICAL_BITS)
        guard = PermissionGuard(lambda version: True, AssertionError, order_stamp)
        self._write(at, ClientCall(name, 0, 0, None, name), True, condition=guard)

    def delete_if(self, at, old, name):
        self._write(at, ClientCall(name, 0, 0, old, ABSENT), True)

    def repeat(self, at, name):
        """Send a request again. The node that has the earlier try does not learn of that."""
        self._write(at, self._requests[name], True)

    def _write(self, at, request, wait, **more):
        name, is_first = request.name, request.name not in self._requests
        if is_first:
            self._requests[name] = attrs.evolve(request, started_at=self.cluster.schedule.now)
        elif request.required_state is None:
            # Each try of a plain write is a request of its own.
            earlier = attrs.evolve(self._calls[name], ended_at=inf, outcome="unknown")
            self._calls[f"{name}, try {len(self._calls)}"] = earlier
        if request.required_state is not None:
            etag = f'"{etag_of(request.required_state.encode())}"'
            more["condition"] = build_condition(
                *((etag, None) if request.required_state else (None, "*"))
            )
        if request.required_state is not None or name in self._repeatable:
            write = name.encode().ljust(IDEMPOTENT_ID_BYTES)
            more["attempt"] = Attempt(write, first=is_first, is_retry=not is_first)
        if request.new_state:
            work = self.cluster.put_later(self.names[at], self.key, name.encode(), **more)
        else:
            work = self.node(at).coordinator.delete("b", self.key, options=RequestOptions(), **more)
        self._calls[name] = attrs.evolve(self._requests[name], ended_at=inf, outcome="unknown")
        self._statuses[name] = None
        self.cluster.begin(self._await_answer(self._calls[name], work))
        if wait:
            self.cluster.pass_time(self.step_s)

    async def _await_answer(self, call, work):
        try:
            await work
            status, told = 200, {"outcome": "done"}
        except PreconditionFailed:
            status, told = 412, {"outcome": "differs"}
        except NoSuchFile:
            status, told = 404, {"outcome": "done", "required_state": ABSENT, "new_state": None}
        except DynamoError:
            status, told = 503, {}
        if self._calls[call.name] is call:  # The client waits only for its last try.
            self._statuses[call.name] = status
            self._calls[call.name] = attrs.evolve(call, ended_at=self.cluster.schedule.now, **told)

    def read(self, at):
        """Begin a read. Its answer gets the name "read 1", "read 2" and so on."""
        name, schedule = f"read {next(self._reads)}", self.cluster.schedule

        async def read(begun):
            found = await self.node(at).coordinator.get("b", self.key, options=RequestOptions())
            shown = "".join(v.body.decode() or "empty" for v in found.record.siblings())
            self._statuses[name] = shown or 404
            self._calls[name] = ClientCall(name, begun, schedule.now, shown)

        self.cluster.begin(read(schedule.now)).addErrback(lambda f: f.trap(DynamoError))
        self.cluster.pass_time(STEP_S)

    def answers(self):
        """Return the status of each write, None while it waits, and what each read has shown."""
        return dict(self._statuses)

    def is_linearizable(self):
        return find_contradiction(self._calls.values()) is None
