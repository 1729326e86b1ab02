"""The service that runs one node: it builds the parts, connects them, and stops them.

At the start, each part is built after those it needs: storage, cluster, coordinator, background
tasks, APIs. Then the ports are opened. At a stop, the node first refuses new clients. It finishes
the requests in progress, and then ends the background tasks, the network and the storage.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import msgspec
from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.error import CannotListenError

from dynamo.config import Address
from dynamo.config.first_start import Preparation
from dynamo.errors import DynamoError
from dynamo.features.access.setup import AccessSetup, tell_cluster
from dynamo.features.conditions.acceptor import Acceptor
from dynamo.features.deliveries.api import delivery_readings
from dynamo.features.multicore.other_parts import keep_note
from dynamo.http.browser_guard import only_members
from dynamo.http.optional_tls import OptionalTls
from dynamo.http.site import Site
from dynamo.http.spool import Spool
from dynamo.kernel.assembly.background_tasks import BackgroundTasks
from dynamo.kernel.assembly.certificates import (
    FileCertificate,
    IssuedCertificate,
    client_certificate,
    member_certificate,
    takes_plain,
)
from dynamo.kernel.assembly.data_directory import check_directory, notice_copy
from dynamo.kernel.assembly.limits import OPEN_FILES, SharedLimits
from dynamo.kernel.assembly.parts import NodeParts
from dynamo.kernel.assembly.upkeep import build_upkeep
from dynamo.kernel.background.admission import AdmissionControl
from dynamo.kernel.coordinator.quorum_options import Defaults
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
from dynamo.kernel.metrics import Gauge, Metrics
from dynamo.kernel.model.hybrid_clock import HybridClock
from dynamo.kernel.peers.api import PeerApi
from dynamo.kernel.peers.batch_queue import BatchQueue
from dynamo.kernel.peers.earlier_writes import EarlierWrites
from dynamo.kernel.peers.http_client import peer_client
from dynamo.kernel.peers.local import LocalReplica
from dynamo.kernel.peers.new_owners import NewOwners
from dynamo.kernel.peers.peer_link import PeerLink
from dynamo.kernel.peers.read_dependencies import ReadDependencies
from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.peers.tombstone_responder import TombstoneResponder
from dynamo.kernel.peers.tree_responder import TreeResponder
from dynamo.kernel.quorum.barriers import WorkInFlight
from dynamo.kernel.ring.layout.data_requirements import TransferReport
from dynamo.kernel.ring.recovery import ExchangeHistory, RecoveryProgress
from dynamo.kernel.storage.disk.disk import LocalDisk, OpenDisk
from dynamo.kernel.storage.disk.files import remedy
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.records.hints import HintStore
from dynamo.kernel.storage.records.key_index import KeyIndex
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.state.dot_reservations import DotReserver
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.node_state import BucketTable, NodeState
from dynamo.kernel.storage.state.protocol_store import ProtocolStore
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import SPEAKS
from dynamo.kernel.wire.request_signing import Signer
from dynamo.log import make_logger
from dynamo.node.client_ports import (
    BACKLOG,
    ClientPorts,
    client_sites,
    finish_site,
    listen_alone,
    within,
)
from dynamo.node.deliveries import build_deliveries
from dynamo.node.greeting import greet, warn_of_doubts
from dynamo.node.wiring import (
    build_apis,
    build_audit,
    build_changes,
    build_coordinator,
    build_gate,
    build_keys,
    build_s3,
    build_streams,
)
from dynamo.ops.events.journal import Journal, follow_ring
from dynamo.ops.metrics.gauges import readings
from dynamo.ops.problems.rules.snapshot import CertificateUse
from dynamo.ops.problems.self_check import SelfCheck, build_processes
from dynamo.ops.room.store import RoomStore
from dynamo.ops.room.watch import RoomWatch
from dynamo.runtime.pause_detector import PauseDetector
from dynamo.runtime.worker_threads import Run, run_here

PEER_TIMEOUT_S = 1.0
GOODBYE_S = 5.0
"""Longest time to tell the other members that this node stops."""

PEER_GRACE_S = 1.0
"""Time that requests of other nodes have to finish when this node stops."""

log = make_logger()


class Node(Service):
    """A node as a Twisted service.

    `random_bytes` returns random bytes for secrets. They must come from the operating system,
    because those of `rng` can be guessed.
    """

    speaks = SPEAKS
    """The oldest and the newest version of the protocol. Tests play other releases with it."""

    def __init__(
        self,
        preparation: Preparation,
        reactor: Any,
        rng: random.Random,
        random_bytes: Callable[[int], bytes],
        wall_clock: Callable[[], float],
        open_disk: OpenDisk | None = None,
        in_thread: Run = run_here,
        open_files: int = OPEN_FILES,
    ) -> None:
        self._preparation = preparation
        self.config = config = preparation.config
        self._random_bytes = random_bytes
        audit = build_audit(config, wall_clock)
        self._pauses = PauseDetector(reactor)
        spool = None if open_disk else Spool(config.node.data_dir, in_thread, random_bytes)
        self._sharing = SharedLimits(
            config.limits, reactor, self._pauses, wall_clock, open_files, audit, spool
        )
        self._in_thread = in_thread
        self._reactor = reactor
        self._rng = rng
        self._wall_clock = wall_clock
        self._open_disk = open_disk or partial(LocalDisk, config.node.data_dir, reactor)
        self._refilling = RecoveryProgress(config.node.name)
        self._filled: set[BatchQueue] = set()
        self.journal = Journal(wall_clock)
        self.is_damaged = False
        """True if the store has turned out damaged, so that a stop must not be delayed."""
        self.on_left: Callable[[], object] = lambda: None
        """Called when this node has left the ring for good and can be stopped."""

    def startService(self) -> None:
        try:
            self.start()
        except DynamoError as error:
            log.critical("{node} cannot start: {why}", node=self.config.node.name, why=str(error))
            raise SystemExit(f"{self.config.node.name} cannot start: {error}") from None

    def start(self, *, is_supervised: bool = False) -> None:
        """Start, or raise `DynamoError`. A supervisor decides when `client_ports` are opened."""
        super().startService()
        self._is_supervised = is_supervised
        warn_of_doubts(self.config)
        try:
            self.build()
            self._build_servers()
            cluster = self.config.listen.cluster
            self._peer_port = listen_alone(self._reactor, cluster, self._peer_factory(), BACKLOG)
            self.join()
            # Clients come last, because their requests need all other parts.
            if is_supervised:
                keep_note(self.config, self.view)
            else:
                self.client_ports.open()
        except (CannotListenError, OSError) as error:
            why = str(error)
            if isinstance(error, OSError) and error.filename:
                why = f"{error.filename} cannot be used ({error.strerror}). "
                why += f"{remedy(error.errno).capitalize()}."
            raise DynamoError(why) from None
        self._pauses.start()
        self.background.start()
        self.deliveries.start()
        self.self_check.start()
        if self.config.node.process == 0:  # It speaks for the host, and has its secrets.
            greet(self.config, asks_for_keys=self.asks_for_keys)
            if self._preparation.starts_cluster and not self.node_state.actor:
                tell_cluster(self._preparation)
            self.access_setup.start()

    def build(self) -> None:
        """Build all parts but the servers, and connect them. Nothing runs yet."""
        self._build_storage()
        self._build_cluster()
        self._build_coordinator()
        self._build_background()

    def join(self) -> None:
        """Open the port for gossip, and look for the other members."""
        seeds = [str(seed) for seed in self.config.cluster.seeds]
        self._gossip_port = self._reactor.listenUDP(
            self.config.listen.cluster.port,
            self.view.gossip,
            interface=self.config.listen.cluster.host,
            maxPacketSize=65536,
        )
        self.view.start(self.local, seeds, self._rollback)

    def stopService(self) -> Deferred[None]:
        super().stopService()
        return Deferred.fromCoroutine(self._stop())

    async def send_clients_away(self) -> None:
        """Serve for `limits.shutdown_delay` while clients move to others. A stop begins with this.

        A load balancer needs time to learn that `/readyz` says 503, or that the pod is deleted.
        """
        seconds = self.config.limits.shutdown_delay
        if seconds and self.client_ports.is_open and not self.is_damaged:
            log.info(
                "This node stops in {seconds:g} s, so that its clients can move to others.",
                seconds=seconds,
            )
            self.self_check.is_stopping = True
            await self.client_ports.drain(seconds)

    async def finish_clients(self) -> None:
        """Take no new clients, and wait for the requests in progress."""
        # A stream of events would last for the whole grace.
        self._streams.stop()
        await self.deliveries.stop()
        self.changes.waiters.stop()
        await self.client_ports.finish(self.config.limits.shutdown_grace)

    async def _stop(self) -> None:
        await self.send_clients_away()
        await self.client_ports.close()
        # The peers learn of the stop while requests finish here, so they already go elsewhere.
        goodbye = self.view.announce_stop()
        await self.finish_clients()
        await within(goodbye, GOODBYE_S, self._reactor)
        await maybeDeferred(self._peer_port.stopListening)
        await finish_site(self._peer_site, PEER_GRACE_S, self._reactor)
        self.background.runner.stop()
        self.self_check.stop()
        self.access_setup.stop()
        self.view.stop()
        self._pauses.stop()
        await maybeDeferred(self._gossip_port.stopListening)
        await self.coordinator.writer.reserver.close()
        await self._disk.stop_reading()
        await self.committer.close()
        self._peer_agent.close()
        await self._disk.stop()
        if not self._is_supervised:
            log.info("{node} has stopped", node=self.config.node.name)

    @property
    def asks_for_keys(self) -> bool:
        """True if clients of this node need an access key."""
        access = self.config.access
        if access is None:
            # Clients of an older cluster have no keys, and an upgrade must not lock them out.
            return self.config.is_exposed and not self.node_state.is_older
        return access == "keys"

    # Building the parts, in the order in which they need each other.

    def _build_storage(self) -> None:
        self._disk = self._open_disk()
        self.engine, self.chunks = self._disk.engine, self._disk.chunks
        self.metrics = Metrics(self._readings)
        self.committer = GroupCommitter(
            self.engine,
            self._disk.run,
            on_commit=self.metrics.commit_ended,
            call_soon=partial(self._reactor.callLater, 0),
            call_later=self._reactor.callLater,
        )
        self.hybrid = HybridClock()
        self.node_state = NodeState(self.engine, self.committer)
        self.node_state.load()
        self.layout_store = LayoutStore(self.engine, self.committer, self.node_state)
        self.layout_store.load()
        self.room_store = RoomStore(self._disk, self.committer, self._wall_clock)
        self.room_store.load()
        self.buckets = BucketTable(self.engine, self.committer)
        self.buckets.load()
        self.buckets.use_default_copies(self.config.replication.n)
        copies_of = partial(self.buckets.copies_of, default=self.config.replication.n)
        self.merkle_index = MerkleIndex(self.config.cluster.partitions, copies_of)
        self.records = RecordStore(
            engine=self.engine,
            committer=self.committer,
            chunks=self.chunks,
            run_between_commits=self._disk.run,
            preloader=self._disk.preloader,
            observe=self._observe,
            hints=HintStore(self.engine.view()),
            key_index=KeyIndex(self.engine.view()),
            merkle_index=self.merkle_index,
            deleted_buckets=self.buckets.gone,
            may_keep_latest=self.buckets.may_keep_latest,
            request_repair=self._record_corrupt,
            count_corruption=self.metrics.corruption_found,
            now_ms=lambda: self._agreed_clock.peek_ms(),
        )
        self.records.seen.load(self.engine.view())
        self.records.resume()

    def _build_cluster(self) -> None:
        config = self.config
        check_directory(config, self.node_state, self.layout_store)
        cluster = config.cluster
        opens = {"sends_open": cluster.sends_open, "accepts_open": cluster.accepts_open}
        self.signer = Signer(cluster.secrets, **opens)
        serial = partial(self._rng.randrange, 2, 2**64)
        self._tls = member_certificate(config, serial, self._reactor.seconds, self._trust_anew)
        self._talks_tls = self._tls is not None and not cluster.sends_open
        self._http, self._peer_agent = peer_client(self._reactor, self._tls)
        self.protocol = ProtocolVersions(
            config.node.name,
            self.speaks,
            ProtocolStore(self.engine, self.committer),
            lambda: self.layout_store.layout,
        )
        self.identity = NodeIdentity(
            config,
            self.node_state,
            self.layout_store,
            self.buckets,
            self.records,
            self._refilling,
            self.records.seen.sightings,
            self.node_state.number or self._rng.randrange(1, IDENTITY_MAX),
            self._rng.randbytes(8).hex(),
            self._reactor.seconds,
            self._rng,
            self._wall_clock,
            lambda: self.metrics.traffic(self._reactor.seconds()),
            self.room_store.space,
            self.protocol,
        )
        in_flight = self.records.in_flight
        self.view = self._build_view(in_flight)
        self._agreed_clock = AgreedClock(self.view.peers, self._reactor, self._wall_clock)
        self.identity.connect(
            acked_layout=lambda: self.view.layouts.acked_version,
            describe=self.view.gossip.update_description,
            is_flooded=lambda: self.view.gossip.is_flooded,
            transfer_report=self._transfer_report,
            notices=self.journal.reports,
        )
        follow_ring(self.view, self.journal, self._reactor.seconds, self._stored_bytes)
        self._rollback = RollbackDetector(
            self.identity.origin(), self._reactor, self.identity.start_actor_epoch
        )
        notice_copy(self.engine, config.node.data_dir, self._rng)
        self._parts = self._build_parts(in_flight)

    def _build_parts(self, in_flight: WorkInFlight) -> NodeParts:
        """Build everything that answers other nodes, and return it with what it is built on."""
        config, rep, view = self.config, self.config.replication, self.view
        self.defaults = Defaults(
            n=rep.n, r=rep.r, w=rep.w, quorum=rep.quorum, timeout=config.limits.request_timeout
        )
        self.changing = RingChanges(
            view.layouts,
            lambda: {m.name: m.liveness for m in view.members()},
            lambda: self.buckets.copies_wanted(rep.n),
        )
        admission = AdmissionControl(config.limits.background_latency)
        read_dependencies, tree_responder, reserver = self._build_replica(in_flight, admission)
        self.acceptor = Acceptor(self.records, view, read_dependencies.lacks_data)
        self.local.handlers.update(self.acceptor.handlers())
        return NodeParts(
            config=config,
            defaults=self.defaults,
            reactor=self._reactor,
            wall_clock=self._wall_clock,
            agreed_clock=self._agreed_clock,
            random_bytes=self._random_bytes,
            metrics=self.metrics,
            admission=admission,
            records=self.records,
            buckets=self.buckets,
            node_state=self.node_state,
            merkle_index=self.merkle_index,
            view=view,
            in_flight=in_flight,
            refilling=self._refilling,
            read_dependencies=read_dependencies,
            tree_responder=tree_responder,
            tombstone_responder=self.tombstone_responder,
            reserver=reserver,
            acceptor=self.acceptor,
            upkeep=self.upkeep,
            local=self.local,
            ring_changes=self.changing,
            tell=self.journal.tell,
        )

    def _build_replica(
        self, in_flight: WorkInFlight, admission: AdmissionControl
    ) -> tuple[ReadDependencies, TreeResponder, DotReserver]:
        """Build the local replica, and return the parts that it shares with others."""
        records, view = self.records, self.view
        exchanges = ExchangeHistory()
        new_owners = NewOwners(view, self.buckets, self.merkle_index, exchanges)
        self.buckets.on_copies_changed = new_owners.copies_changed
        read_dependencies = ReadDependencies(
            view, self.merkle_index, self.node_state, self._refilling, new_owners
        )
        tree_responder = TreeResponder(
            records,
            self.merkle_index,
            self.buckets,
            self._wall_clock,
            lacking=read_dependencies.is_pair_recovering,
            share=lambda: admission.share_for_peers(self._reactor.seconds()),
            exchanges=exchanges,
            earlier_writes=EarlierWrites(view, records, self._min_layout, self._reactor),
        )
        self.upkeep = build_upkeep(
            self.config,
            view,
            records,
            self.buckets,
            self._reactor,
            self.metrics,
            in_flight,
            self.journal.tell,
        )
        reserver = DotReserver(records, self._actor)
        self.local = LocalReplica(
            self.config.node.name,
            records,
            self.chunks,
            self.buckets,
            view,
            read_dependencies=read_dependencies,
            tree_responder=tree_responder,
            reserver=reserver,
            on_chunk_unreadable=self.upkeep.corruption_repair.chunk_corrupt,
            on_chunk_written=self.upkeep.scrub.chunk_written,
            last_stamp=lambda: self.hybrid.last,
        )
        self.tombstone_responder = TombstoneResponder(
            records,
            view,
            self._actor,
            self._wall_ms,
            self.identity.fence,
            in_flight,
            self._min_layout,
        )
        for responder in (self.tombstone_responder, view.layouts, tree_responder):
            self.local.handlers.update(responder.handlers())
        return read_dependencies, tree_responder, reserver

    def _build_view(self, in_flight: WorkInFlight) -> Membership:
        cluster, settings = self.config.cluster, self.config.gossip.settings()
        # Each part gets random numbers of its own. So a part that draws more of them does not
        # change what the others do in a simulation of the same seed.
        swim = SwimMachine(
            settings,
            self.identity.member(),
            cluster.name,
            random.Random(self._rng.randbytes(16)),
            remembered=self.node_state.remembered,
            secret=not cluster.accepts_open,
        )
        nonce = partial(self._random_bytes, NONCE_BYTES)
        twins = DuplicateNodeCheck(self.identity.info, self._remote, PEER_TIMEOUT_S, self._yield_to)
        return Membership(
            clock=self._reactor,
            pauses=self._pauses,
            wall_clock=self._wall_clock,
            node_state=self.node_state,
            buckets=self.buckets,
            layout_store=self.layout_store,
            about_me=self.identity.info,
            protocol=self.protocol,
            remote=self._remote,
            swim=swim,
            codec=GossipCodec(
                cluster.name,
                cluster.secrets,
                nonce,
                sends_open=cluster.sends_open,
                accepts_open=cluster.accepts_open,
            ),
            copies=self.config.replication.n,
            timeout=max(settings.probe_deadline, PEER_TIMEOUT_S),
            in_flight=in_flight,
            rng=random.Random(self._rng.randbytes(16)),
            in_thread=self._in_thread,
            on_left=self._left_ring,
            on_twin=twins.look,
            tell=self.journal.tell,
            processes=self.config.node.processes,
        )

    def _build_coordinator(self) -> None:
        rng = random.Random(self._rng.randbytes(16))
        self.coordinator = build_coordinator(self._parts, rng, self.hybrid, self._sharing.clients)
        self.changes = build_changes(self._parts, self.coordinator)
        self.deliveries = build_deliveries(self._parts, self.coordinator, self.changes)

    def _build_background(self) -> None:
        rng = random.Random(self._rng.randbytes(16))
        self.background = BackgroundTasks(self._parts, rng, self._filled, self.coordinator)

    def _build_servers(self) -> None:
        self._certificate = client_certificate(
            self._preparation, self._reactor.seconds, self._wall_clock
        )
        self.self_check = SelfCheck(
            self.identity,
            self.defaults,
            self.view,
            self._disk,
            self.background,
            self._reactor,
            self.journal.tell,
            self.asks_for_keys,
            self._ending_certificates(),
            RoomWatch(self.room_store, self.coordinator.totals, self.buckets, self.node_state),
            build_processes(self._parts, self.identity),
            self.deliveries,
        )
        layouts = self.view.layouts
        peer = PeerApi(
            self.local,
            self.signer,
            self._wall_clock,
            self._hello,
            self.view.answer_exchange,
            self.identity.origin,
            self._heard,
            self.tombstone_responder.fences,
            lambda: (layouts.layout.version, layouts.min_layout),
            self.protocol,
        )
        observers = self.metrics.request_answered, self.background.admission.request_waited
        self._peer_site = self._sharing.serve_peers(peer.app, *observers, only_members)
        self._streams = build_streams(self.journal, self.self_check)
        sites = self._build_client_sites(observers)
        self.client_ports = ClientPorts(self._reactor, sites, self._client_factory)

    def _build_client_sites(self, observers: tuple[Any, Any]) -> list[tuple[Address, Site]]:
        """Return the servers for clients. `observers` are the callbacks for response times."""
        keys, gate, s3 = build_keys(self._parts, self.coordinator), None, None
        self.access_setup = AccessSetup(
            self._preparation, keys, self.view, self._reactor, self.asks_for_keys
        )
        if self.asks_for_keys:
            requires_tls = bool(self._preparation.certificate_secrets)
            gate = build_gate(self._parts, self.coordinator, keys, requires_tls=requires_tls)
        apis = build_apis(
            coordinator=self.coordinator,
            keys=keys,
            agreed_clock=self._parts.agreed_clock,
            metrics=self.metrics,
            in_thread=self._in_thread,
            changing=self.changing,
            self_check=self.self_check,
            journal=self.journal,
            streams=self._streams,
            changes=self.changes,
        )
        if self.config.listen.s3 is not None:
            rng = random.Random(self._rng.randbytes(16))
            s3 = build_s3(
                self._parts, self.coordinator, self.deliveries, gate, rng, self._in_thread
            )
        return client_sites(self.config, self._sharing, observers, gate, apis, s3)

    def _ending_certificates(self) -> dict[CertificateUse, FileCertificate | IssuedCertificate]:
        """Return the certificates that end one day. A derived one for members never does."""
        found: dict[CertificateUse, FileCertificate | IssuedCertificate] = {}
        if self._certificate is not None:
            found["clients"] = self._certificate
        if isinstance(self._tls, FileCertificate):
            found["other nodes"] = self._tls
        return found

    # Callbacks and factories that the parts use.

    def _client_factory(self, site: Site) -> Any:
        if self._certificate is None:
            return site
        # Programs on this machine, such as health checks, may do without TLS. So may everybody if
        # there is no access control. The node refuses the others in words.
        return OptionalTls(
            site,
            self._certificate,
            self._reactor,
            lambda: self.config.tls.cert is None,
            site.connections,
        )

    def _peer_factory(self) -> Any:
        """Return what serves the cluster port: HTTP, and inside TLS if there is a secret."""
        if self._tls is None:
            return self._peer_site
        site = self._peer_site
        return OptionalTls(site, self._tls, self._reactor, self._takes_plain, site.connections)

    def _trust_anew(self) -> None:
        """Have all members prove themselves again, because others may be trusted now."""
        self._peer_agent.start_over()
        self._peer_site.close_connections()

    def _takes_plain(self) -> bool:
        """Return True if members may still talk to this node without TLS."""
        members = (known.member for known in self.view.peers.by_name.values())
        return takes_plain(self.config.cluster, members)

    def _is_secured(self, name: str) -> bool:
        """Return True if requests to a member go over TLS. A seed has no name yet."""
        known = self.view.peers.by_name.get(name)
        is_certain = self.config.cluster.tls.cert is not None
        return is_certain or known is None or known.member.speaks_tls

    def _remote(self, name: str, address: str) -> RemoteReplica:
        link = PeerLink(
            name,
            address,
            http=self._http,
            clock=self._reactor,
            wall_clock=self._wall_clock,
            signer=self.signer,
            timeout=self.config.limits.request_timeout,
            evidence=self.view.report_request,
            is_secured=partial(self._is_secured, name) if self._talks_tls else None,
        )
        return RemoteReplica(
            link,
            origin=self.identity.origin,
            heard=self._heard,
            filled=self._filled,
            is_slow=lambda: self._disk.preloader.is_needed,
            protocol=self.protocol,
        )

    def _readings(self) -> Iterable[Gauge]:
        background = self.background
        tasks = (
            background.runner,
            background.upkeep.scrub,
            background.anti_entropy.counters,
            self.tombstone_responder,
        )
        yield from readings(self.records, self.engine, self.chunks, self.view, *tasks)
        yield from self.self_check.readings()
        yield from self._sharing.readings()
        yield from delivery_readings(self.deliveries)

    def _stored_bytes(self) -> int:
        return self.records.totals()[1]

    def _wall_ms(self) -> int:
        return int(self._agreed_clock() * 1000)

    def _observe(self, stamp: int) -> None:
        if stamp > self.hybrid.last:
            self.hybrid.observe(self._wall_ms(), stamp)

    def _record_corrupt(self, bucket_id: bytes, key: bytes) -> None:
        self.upkeep.corruption_repair.record_corrupt(bucket_id, key)

    def _actor(self) -> str:
        return self.node_state.actor

    def _min_layout(self) -> int:
        return self.view.layouts.min_layout

    def _hello(self, asker: str) -> NodeInfo:
        self.view.note_reached()
        return self.identity.info(asker)

    def _transfer_report(self) -> TransferReport:
        blocker = self.view.blocker(self.view.name)
        return msgspec.structs.replace(self.background.moving(), blocker=blocker)

    def _heard(self, origin: MessageOrigin) -> None:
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
