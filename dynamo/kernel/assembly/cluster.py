"""Builds a node's part in the cluster: its identity, gossip, the ring, and the client for peers."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.seams import Seams
from dynamo.kernel.assembly.storage import StorageParts
from dynamo.kernel.gossip.codec import NONCE_BYTES, GossipCodec
from dynamo.kernel.gossip.swim.effects import GossipStopped
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import IDENTITY_MAX, Role
from dynamo.kernel.membership.agreed_clock import AgreedClock
from dynamo.kernel.membership.duplicate_node import DuplicateNodeCheck
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.layout.ring_changes import RingChanges
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.membership.protocol_versions import ProtocolVersions
from dynamo.kernel.membership.rollback_detection import RollbackDetector
from dynamo.kernel.peers.batch_queue import BatchQueue
from dynamo.kernel.peers.certificates import member_certificate
from dynamo.kernel.peers.http_client import peer_client
from dynamo.kernel.peers.peer_link import PeerLink
from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.ring.layout.data_requirements import TransferReport
from dynamo.kernel.ring.recovery import RecoveryProgress
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.directory.identity import notice_copy
from dynamo.kernel.storage.state.protocol_store import ProtocolStore
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import SPEAKS
from dynamo.kernel.wire.request_signing import Signer
from dynamo.ops.events.journal import follow_ring

PEER_TIMEOUT_S = 1.0


class ClusterParts:
    """The members of the cluster as one node knows them, and its connections to them.

    `transfer_report()` returns how far this node is with copying the data that it will own.
    `on_new_authorities` is called when other certificates of members are trusted from now on.
    """

    speaks = SPEAKS
    """The oldest and the newest version of the protocol. Tests play other releases with it."""

    def __init__(
        self,
        settings: Settings,
        env: Environment,
        seams: Seams,
        storage: StorageParts,
        transfer_report: Callable[[], TransferReport],
        on_new_authorities: Callable[[], None],
    ) -> None:
        self._settings, self._env, self._storage = settings, env, storage
        self._messages = seams.messages
        self.refilling = RecoveryProgress(settings.node.name)
        """The part of a lost disk that the node has recovered from the other owners."""
        self.filled: set[BatchQueue] = set()
        """The batch queues in which operations for a peer are waiting."""
        self.on_left: Callable[[], object] = lambda: None
        """Called when this node has left the ring for good and can be stopped."""
        cluster = settings.cluster
        opens = {"sends_open": cluster.sends_open, "accepts_open": cluster.accepts_open}
        self.signer = Signer(cluster.secrets, **opens)
        serial = partial(env.rng.randrange, 2, 2**64)
        self.tls = member_certificate(settings, serial, env.reactor.seconds, on_new_authorities)
        self._talks_tls = self.tls is not None and not cluster.sends_open
        self._http, self.peer_agent = peer_client(env.reactor, self.tls)
        self._build_identity()
        self.view = self._build_view()
        self.agreed_clock = AgreedClock(self.view.peers, env.reactor, env.wall_clock)
        self.identity.connect(
            acked_layout=lambda: self.view.layouts.acked_version,
            describe=self.view.gossip.update_description,
            is_flooded=lambda: self.view.gossip.is_flooded,
            transfer_report=transfer_report,
            notices=env.journal.reports,
        )
        follow_ring(
            self.view, env.journal, env.reactor.seconds, lambda: storage.records.totals()[1]
        )
        self.rollback = RollbackDetector(
            self.identity.origin(), env.reactor, self.identity.start_actor_epoch
        )
        notice_copy(storage.engine, settings.node.data_dir, env.rng)
        self.ring_changes = RingChanges(
            self.view.layouts,
            lambda: {m.name: m.liveness for m in self.view.members()},
            lambda: storage.buckets.copies_wanted(settings.replication.n),
        )

    def wall_ms(self) -> int:
        """Return the agreed time in milliseconds since the epoch."""
        return int(self.agreed_clock() * 1000)

    def _build_identity(self) -> None:
        settings, env, storage = self._settings, self._env, self._storage
        self.protocol = ProtocolVersions(
            settings.node.name,
            self.speaks,
            ProtocolStore(storage.engine, storage.committer),
            lambda: storage.layout_store.layout,
        )
        self.identity = NodeIdentity(
            settings,
            storage.node_state,
            storage.layout_store,
            storage.buckets,
            storage.records,
            self.refilling,
            storage.records.seen.sightings,
            storage.node_state.number or env.rng.randrange(1, IDENTITY_MAX),
            env.rng.randbytes(8).hex(),
            env.reactor.seconds,
            env.rng,
            env.wall_clock,
            lambda: env.metrics.traffic(env.reactor.seconds()),
            storage.room_store.space,
            self.protocol,
        )

    def _build_view(self) -> Membership:
        settings, env, storage = self._settings, self._env, self._storage
        cluster, timings = settings.cluster, settings.gossip.settings()
        swim = SwimMachine(
            timings,
            self.identity.member(),
            cluster.name,
            env.dice(),
            remembered=storage.node_state.remembered,
            secret=not cluster.accepts_open,
        )
        nonce = partial(env.random_bytes, NONCE_BYTES)
        twins = DuplicateNodeCheck(self.identity.info, self.remote, PEER_TIMEOUT_S, self._yield_to)
        return Membership(
            clock=env.reactor,
            pauses=env.pauses,
            wall_clock=env.wall_clock,
            node_state=storage.node_state,
            buckets=storage.buckets,
            layout_store=storage.layout_store,
            about_me=self.identity.info,
            protocol=self.protocol,
            remote=self.remote,
            swim=swim,
            codec=GossipCodec(
                cluster.name,
                cluster.secrets,
                nonce,
                sends_open=cluster.sends_open,
                accepts_open=cluster.accepts_open,
            ),
            copies=settings.replication.n,
            timeout=max(timings.probe_deadline, PEER_TIMEOUT_S),
            in_flight=storage.records.in_flight,
            rng=env.dice(),
            in_thread=env.in_thread,
            on_left=self._left_ring,
            on_twin=twins.look,
            tell=env.journal.tell,
            processes=settings.node.processes,
        )

    def remote(self, name: str, address: str) -> RemoteReplica:
        """Return the replica of the peer at an address."""
        settings, env, storage = self._settings, self._env, self._storage
        link = PeerLink(
            name,
            address,
            http=self._http,
            clock=env.reactor,
            wall_clock=env.wall_clock,
            signer=self.signer,
            timeout=settings.limits.request_timeout,
            evidence=self.view.report_request,
            is_secured=partial(self._is_secured, name) if self._talks_tls else None,
        )
        return RemoteReplica(
            link,
            origin=self.identity.origin,
            heard=self.heard,
            filled=self.filled,
            is_slow=lambda: storage.disk.preloader.is_needed,
            messages=self._messages,
            protocol=self.protocol,
        )

    def _is_secured(self, name: str) -> bool:
        """Return True if requests to a member go over TLS. A seed has no name yet."""
        known = self.view.peers.by_name.get(name)
        is_certain = self._settings.cluster.tls.cert is not None
        return is_certain or known is None or known.member.speaks_tls

    def hello(self, asker: str) -> NodeInfo:
        """Return the description of this node for a peer that asks."""
        self.view.note_reached()
        return self.identity.info(asker)

    def heard(self, origin: MessageOrigin) -> None:
        """Note what the origin of a message says about its sender."""
        if origin.name in self.view.peers.by_name:
            self.identity.sightings.record_message(origin)
            self.view.layouts.layout_heard(origin.name, origin.layout)

    def _yield_to(self, address: str) -> None:
        """Take no further part in the cluster, because the process at `address` is this node
        too."""
        winner = msgspec.structs.replace(self.identity.member(), address=address)
        self.view.gossip_stopped(GossipStopped("name_taken", winner))
        self.view.gossip.stop()

    def _left_ring(self) -> None:
        """Tell the other members that this node has left the ring, and let it be stopped."""
        self.view.gossip.update_description(role=Role.LEAVING)
        self.on_left()
