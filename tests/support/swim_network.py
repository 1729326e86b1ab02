"""SWIM machines on a simulated network with virtual time. One seed decides all that is random.

The real codec encodes and decodes all datagrams. State exchanges and stream probes use TCP links,
which can be cut separately. Nodes can be killed, paused as after SIGSTOP, and restarted with their
disk or an empty one, also at another address. After every call on a machine, the invariants of the
protocol are checked.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from dynamo.kernel.gossip.datagram_codec import BadDatagram, GossipCodec, encode_state
from dynamo.kernel.gossip.swim.effects import (
    Effect,
    GossipStopped,
    MemberChanged,
    OperatorNotice,
    PersistIncarnation,
    PersistMembers,
    ProbeByStream,
    SendDatagram,
    StartPushPull,
)
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import Liveness, MemberId, MemberRecord
from dynamo.kernel.gossip.swim.messages import DATAGRAM_BYTES_MAX, KINDS, State
from dynamo.kernel.gossip.swim.settings import LAN, GossipSettings
from dynamo.kernel.hosts import hosts_of, member_name
from tests.support.action_schedule import Agenda
from tests.support.swim_node import Node, Seen, check_invariants, check_verdict

INBOX_MAX = 256
"""Number of datagrams that are kept for a paused process, as in the buffer of a socket."""

UDP_HEADER_BYTES = 28


class SwimNetwork(Agenda):
    """A cluster of SWIM machines. If `strangers` is true, it has no secret, and machines must not
    trust the sender of a datagram."""

    def __init__(
        self,
        seed: int = 0,
        settings: GossipSettings = LAN,
        *,
        latency: tuple[float, float] = (0.0002, 0.001),
        loss: float = 0.0,
        secrets: tuple[str, ...] = (),
        check: bool = True,
        strangers: bool = False,
    ) -> None:
        self.rng = random.Random(f"{seed}:network")
        self.seed = seed
        self.settings = settings
        self.latency = latency
        self.loss = loss
        self.secrets = secrets
        self.check = check
        self.strangers = strangers
        super().__init__()
        self.nodes: dict[str, Node] = {}
        self.hosts: dict[str, Node] = {}
        self.seen: list[Seen] = []
        self.notices: list[tuple[float, str, OperatorNotice]] = []
        self.packets: Counter[str] = Counter()
        self.bytes: Counter[str] = Counter()
        self.kinds: Counter[str] = Counter()
        self.streams: Counter[str] = Counter()
        self.dropped: Counter[str] = Counter()
        self.cut: Callable[[str, str], bool] = lambda a, b: False
        self.cut_streams: Callable[[str, str], bool] | None = None
        self.lossy: Callable[[str, str], float] | None = None
        self.duplicate = 0.0
        self._starts = 0

    # Building and breaking.

    def add(
        self,
        name: str,
        seeds: Iterable[str] = (),
        *,
        address: str = "",
        cluster: str = "test",
        disk: dict[str, Any] | None = None,
        settings: GossipSettings | None = None,
    ) -> Node:
        """Start a node. With an empty disk it gets a new identity."""
        self._starts += 1
        disk = {} if disk is None else disk
        disk.setdefault("identity", self.rng.getrandbits(32))
        address = address or f"{name}:7000"
        swim = SwimMachine(
            settings or self.settings,
            MemberRecord(name, disk["identity"], address, disk.get("incarnation", 0), zone="z1"),
            cluster,
            random.Random(f"{self.seed}:{name}:{self._starts}"),
            remembered=disk.get("members", ()),
            secret=not self.strangers,
        )
        counter = iter(range(2**60))
        start = self._starts
        codec = GossipCodec(
            cluster, self.secrets, lambda: (start << 64 | next(counter)).to_bytes(12, "big")
        )
        key = (
            name if name not in self.nodes or not self.nodes[name].running else f"{name}@{address}"
        )
        node = Node(key, address, swim, codec, disk)
        self.nodes[key] = node
        self.hosts[address] = node
        self.obey(node, swim.join(self.now, list(seeds)))
        return node

    def cluster(self, count: int, *, settle: float = 15.0, spread: float = 1.0) -> list[str]:
        """Start `count` nodes n0, n1, ... with n0 as their seed, and wait until they have joined.

        They start within `spread` seconds. `settle` is the time to wait afterwards.
        """
        names = [f"n{i}" for i in range(count)]
        for name in names:
            self.add(name, ["n0:7000"])
            self.run(spread / count)
        self.run(settle)
        return names

    def grow_hosts(self, hosts: int, processes: int) -> list[str]:
        """Start the members of hosts n0, n1, ... which know each other from the start."""
        names = [member_name(f"n{i}", k) for i in range(hosts) for k in range(processes)]
        members = tuple(self.add(name, disk={"incarnation": 1}).swim.me for name in names)
        for name in names:
            node, others = self.nodes[name], tuple(m for m in members if m.name != name)
            sender = MemberId(others[0].name, others[0].identity, others[0].incarnation)
            node.swim.receive_state(self.now, State("test", sender, others))
            node.swim.disseminator.rumours.clear()
            self._arm(node)
        self.run(2 * self.settings.probe_interval)
        self.seen.clear()
        return names

    def seconds_until_dead(self, names: Iterable[str]) -> float:
        """Kill members, and return how long it takes until all others hold them dead."""
        began, names = self.now, list(names)
        for name in names:
            self.kill(name)
        while not all(self.all_say(name, "dead") for name in names):
            assert self.now < began + 300, "a death is not noticed"
            self.run(0.1)
        return self.now - began

    def kill(self, name: str) -> None:
        """End a process without a message to the others."""
        self.nodes[name].running = False

    def restart(self, name: str, *, address: str = "", wipe: bool = False) -> Node:
        """Restart a process with its disk or, if `wipe` is true, an empty one."""
        old = self.nodes[name]
        old.running = False
        disk = {} if wipe else dict(old.disk)
        return self.add(name, ["n0:7000"], address=address or old.address, disk=disk)

    def stop(self, name: str) -> None:
        """Stop a process as SIGTERM does. It ends when the machine has told the others."""
        node = self.nodes[name]
        self.obey(node, node.swim.announce_stop(self.now))

    def pause(self, name: str, seconds: float) -> None:
        """Pause a process, as SIGSTOP does."""
        node = self.nodes[name]
        node.paused_until = max(node.paused_until, self.now + seconds)
        self._at(node.paused_until, lambda: self._release(node))

    def hold(self, name: str, seconds: float) -> None:
        """Delay all messages from and to a process that keeps running.

        This is the slow message processing of the Lifeguard paper.
        """
        node = self.nodes[name]
        node.held_until = max(node.held_until, self.now + seconds)
        self._at(node.held_until, lambda: self._flush(node))

    def split(self, *groups: Iterable[str]) -> None:
        """Cut the links between these groups. The nodes of no group form one more group."""
        group_of = {name: i for i, group in enumerate(groups) for name in group}
        self.cut = lambda a, b: group_of.get(a, -1) != group_of.get(b, -1)

    def heal(self) -> None:
        """Let all links work again, without loss."""
        self.cut = lambda a, b: False
        self.cut_streams = None
        self.lossy = None
        self.loss = 0.0
        self.duplicate = 0.0

    # Views and events.

    @property
    def up(self) -> list[Node]:
        """The nodes whose process runs."""
        return [node for node in self.nodes.values() if node.running]

    def view(self, name: str) -> dict[str, str]:
        """Return what one node believes of the members that have not left."""
        members = self.nodes[name].swim.members()
        return {m.name: m.liveness.label for m in members if m.liveness is not Liveness.LEFT}

    def agreed(self) -> bool:
        """Return True if all running nodes hold the same records, and only running nodes alive.

        Members that have left do not count.
        """
        views = [
            sorted(
                (m.name, m.order, m.address)
                for m in node.swim.members()
                if m.liveness is not Liveness.LEFT
            )
            for node in self.up
        ]
        alive = {node.swim.me.name for node in self.up}
        first = {name for name, order, _ in views[0] if order[2] == Liveness.ALIVE}
        return first == alive and all(view == views[0] for view in views)

    def all_say(self, name: str, word: str) -> bool:
        """Return True if every other running node believes this of `name`."""
        return all(
            (m := node.swim.member(name)) is not None and m.liveness.label == word
            for node in self.up
            if node.swim.me.name != name
        )

    def events(self, event: str, name: str | None = None, since: float = 0.0) -> list[Seen]:
        """Return the events of one kind, about one member or all."""
        return [
            s
            for s in self.seen
            if s.event == event and s.at >= since and (name is None or s.name == name)
        ]

    def reset_counts(self) -> None:
        """Set all counters of traffic to zero."""
        for counter in (self.packets, self.bytes, self.kinds, self.streams):
            counter.clear()

    # Effects.

    def call(self, node: Node, act: Callable[[SwimMachine], list[Effect]]) -> None:
        """Call a method of a node's machine, and carry out the effects that it returns."""
        if node.running:
            self.obey(node, act(node.swim))

    def obey(self, node: Node, effects: list[Effect]) -> None:
        for effect in effects:
            self._do(node, effect)
        if self.check:
            check_invariants(node, self.now)
        self._arm(node)

    def _do(self, node: Node, effect: Effect) -> None:
        match effect:
            case SendDatagram():
                self.send_datagram(node, effect)
            case StartPushPull():
                self._exchange(node, effect.address)
            case ProbeByStream():
                self._stream_probe(node, effect)
            case PersistIncarnation():
                assert effect.incarnation > node.disk.get("incarnation", -1)
                node.disk["incarnation"] = effect.incarnation
            case PersistMembers():
                node.disk["members"] = effect.members
            case MemberChanged():
                self._note(node, effect)
            case OperatorNotice():
                self.notices.append((self.now, node.name, effect))
                if effect.code == "stalled":
                    node.stalled += float(effect.detail)
            case GossipStopped():
                node.stopped = effect.cause
                node.running = False

    def send_datagram(self, node: Node, effect: SendDatagram) -> None:
        assert node.disk.get("incarnation", 0) >= effect.message.origin.incarnation
        data = node.codec.encode(effect.message)
        assert len(data) <= DATAGRAM_BYTES_MAX
        self.packets[node.name] += 1
        self.bytes[node.name] += len(data) + UDP_HEADER_BYTES
        self.kinds[KINDS[type(effect.message)]] += 1
        if self.now < node.held_until:
            node.outbox.append(lambda: self._transmit(node, effect.address, data))
        else:
            self._transmit(node, effect.address, data)

    def _transmit(self, node: Node, address: str, data: bytes) -> None:
        host = self.hosts.get(address)
        if host is None or self.cut(node.name, host.name):
            return
        loss = self.lossy(node.name, host.name) if self.lossy else self.loss
        copies = 2 if self.duplicate and self.rng.random() < self.duplicate else 1
        for _ in range(copies):
            if not loss or self.rng.random() >= loss:
                self._after(lambda: self._deliver(address, node.address, data))

    def _deliver(self, address: str, sender: str, data: bytes) -> None:
        node = self.hosts[address]
        if not node.running:
            return
        if self.now < max(node.paused_until, node.held_until):
            if len(node.inbox) < INBOX_MAX:
                node.inbox.append((sender, data))
            return
        try:
            message = node.codec.decode(data)
        except BadDatagram as bad:
            self.dropped[bad.reason] += 1
            return
        self.obey(node, node.swim.receive(self.now, sender, message))

    def _exchange(self, node: Node, address: str) -> None:
        state = node.swim.state()
        self.streams[node.name] += len(encode_state(state)) if self.check else 1

        def ask() -> None:
            host = self.hosts.get(address)
            if host is not None and host.running and host.swim.state().cluster == state.cluster:
                self.obey(host, host.swim.receive_state(self.now, state))
                if host.running:
                    answer = host.swim.state()
                    self._by_stream(host, node, lambda: take(answer))

        def take(answer: State) -> None:
            self.call(node, lambda swim: swim.receive_state(self.now, answer, address))

        self._by_stream(node, self.hosts.get(address), ask)

    def _stream_probe(self, node: Node, effect: ProbeByStream) -> None:
        host = self.hosts.get(effect.member.address)

        def ask() -> None:
            assert host is not None
            if not host.running:
                outcome = "refused"
            elif host.swim.me.identity != effect.member.identity:
                outcome = "other"
            else:
                outcome = "answered"
            self._by_stream(host, node, lambda: answer(outcome))

        def answer(outcome: Any) -> None:
            if outcome == "refused":
                node.refused.add(effect.member.name)
            self.call(node, lambda swim: swim.stream_probe_ended(self.now, effect.number, outcome))

        self._by_stream(node, host, ask)

    def _by_stream(self, a: Node, b: Node | None, action: Callable[[], None]) -> None:
        """Carry out an action over TCP, which loses nothing.

        A paused process reacts when it runs again.
        """
        cut = self.cut_streams or self.cut
        if b is None or cut(a.name, b.name) or cut(b.name, a.name):
            return

        def arrive() -> None:
            if b.running and self.now < max(b.paused_until, b.held_until):
                b.late.append(action)
            elif a.running and self.now < a.held_until:
                a.late.append(action)
            elif b.running or a.running:
                action()

        self._after(arrive)

    def _note(self, node: Node, effect: MemberChanged) -> None:
        name = effect.member.name
        self.seen.append(Seen(self.now, node.name, effect.event, name, effect.cause))
        if self.check and effect.event == "failed" and effect.before is not None:
            check_verdict(node, effect, self.now)
        if effect.event == "suspected":
            running = node.swim.members()
            count = len(hosts_of(m.name for m in running if m.is_running))
            node.suspected[name] = (self.now - node.stalled, count)
        elif effect.member.is_running:
            node.suspected.pop(name, None)

    # Timers.

    def _after(self, action: Callable[[], None]) -> None:
        self._at(self.now + self.rng.uniform(*self.latency), action)

    def _arm(self, node: Node) -> None:
        wake_at = node.swim.wake_at
        if node.running and wake_at != node.woken and wake_at != float("inf"):
            node.woken = wake_at
            self._at(max(wake_at, self.now), lambda: self._tick(node, wake_at))

    def _tick(self, node: Node, planned: float) -> None:
        if not node.running or node.woken != planned:
            return
        if self.now < node.paused_until:
            return
        node.woken = -1.0
        self.obey(node, node.swim.tick(self.now))

    def _release(self, node: Node) -> None:
        """Let a paused process continue. Its overdue timer fires before the messages arrive."""
        if not node.running or self.now < node.paused_until:
            return
        self.obey(node, node.swim.tick(self.now))
        self._catch_up(node)

    def _flush(self, node: Node) -> None:
        """Deliver the messages that `hold` has delayed, first the outgoing ones."""
        if node.running and self.now >= node.held_until:
            outbox, node.outbox = node.outbox, []
            for transmit in outbox:
                transmit()
            self._catch_up(node)

    def _catch_up(self, node: Node) -> None:
        while node.inbox and node.running:
            sender, data = node.inbox.popleft()
            self._deliver(node.address, sender, data)
        late, node.late = node.late, []
        for action in late:
            if node.running:
                action()
