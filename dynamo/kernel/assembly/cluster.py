"""Builds the membership layer: node identity, gossip, the ring and the peer client."""

from collections.abc import Callable, Sequence
from functools import partial

from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.extension_points import ExtensionPoints
from dynamo.kernel.assembly.memory import MemoryBudgets
from dynamo.kernel.assembly.storage import StorageParts
from dynamo.kernel.gossip.datagram_codec import NONCE_BYTES, GossipCodec
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import IDENTITY_MAX
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.layout.ring_changes import HostRemovalService
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.membership.protocol_versions import ProtocolVersionTracker
from dynamo.kernel.peers.authenticator import PeerAuthenticator
from dynamo.kernel.peers.member_tls import MemberTls, member_certificate
from dynamo.kernel.peers.treq_client import PeerClient, peer_client
from dynamo.kernel.ring.recovery import PartitionPullTracker
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.directory.identity import detect_copied_directory
from dynamo.kernel.storage.state.protocol_store import ProtocolVersionStore
from dynamo.kernel.wire.protocol import SPEAKS
from dynamo.kernel.wire.request_signing import Signer

PEER_TIMEOUT_S = 1.0
"""Minimum timeout of a `hello` request."""


class ClusterParts:
    """A node's view of the cluster and its connections to peers.

    `on_new_authorities` is called when the set of trusted inter-node CAs changes.
    """

    speaks = SPEAKS
    """The supported range of protocol versions. Tests override it to emulate other releases."""

    def __init__(
        self,
        settings: Settings,
        env: Environment,
        extensions: ExtensionPoints,
        storage: StorageParts,
        on_new_authorities: Callable[[], None],
    ) -> None:
        self._settings = settings
        self._env = env
        self._storage = storage
        self.refilling = PartitionPullTracker(settings.node.name)
        """Progress of rebuilding a lost disk from the other replicas."""
        self.memory = MemoryBudgets(settings.limits, env.reactor)
        cluster = settings.cluster
        plaintext_options = {"sends_open": cluster.sends_open, "accepts_open": cluster.accepts_open}
        self.signer = Signer(cluster.secrets, **plaintext_options)
        make_nonce = partial(env.random_bytes, NONCE_BYTES)
        self._codec = GossipCodec(cluster.name, cluster.secrets, make_nonce, **plaintext_options)
        make_serial = partial(env.rng.randrange, 2, 2**64)
        self.tls = member_certificate(
            settings, make_serial, env.reactor.seconds, on_new_authorities
        )
        self.authenticator = None if self.tls is None else PeerAuthenticator(self.tls, cluster)
        http, self.peer_agent = peer_client(env.reactor, self.authenticator)
        self.client = PeerClient(
            http=http,
            reactor=env.reactor,
            wall_clock=env.wall_clock,
            signer=self.signer,
            messages=extensions.messages,
            timeout=settings.limits.request_timeout,
            has_tls=self.tls is not None and not cluster.sends_open,
            is_slow=lambda: storage.disk.preloader.is_needed,
            is_quiet=storage.records.in_flight.is_quiet,
        )
        self.identity = self._build_identity()
        self.protocol = self.identity.protocol
        self.view = self._build_view()
        self.agreed_clock = AgreedClock(self.view.peers, env.reactor, env.wall_clock)
        detect_copied_directory(storage.engine, settings.node.data_dir, env.rng)
        self.ring_changes = HostRemovalService(self.view.layouts, self.view, storage.buckets)

    def use_secrets(self, secrets: Sequence[str]) -> None:
        """Switch cluster secrets: sign with the first, and accept any."""
        self.signer.use_secrets(secrets)
        self._codec.use_secrets(secrets)
        if isinstance(self.tls, MemberTls):
            self.tls.use_secrets(secrets)
        if self.authenticator is not None:
            self.authenticator.use_secrets(secrets)

    @property
    def requires_proof(self) -> bool:
        """True if peers need the cluster secret in addition to the operator's certificate."""
        return self.authenticator is not None and self.authenticator.requires_proof

    def _build_identity(self) -> NodeIdentity:
        settings = self._settings
        env = self._env
        storage = self._storage
        protocol_store = ProtocolVersionStore(storage.engine, storage.committer)
        return NodeIdentity(
            config=settings,
            node_state=storage.node_state,
            layout_store=storage.layout_store,
            standing=storage.standing,
            buckets=storage.buckets,
            records=storage.records,
            refilling=self.refilling,
            sightings=storage.records.watermarks.sightings,
            directory=storage.node_state.directory_id or env.rng.randrange(1, IDENTITY_MAX),
            boot=env.rng.randbytes(8).hex(),
            clock=env.reactor,
            wall_clock=env.wall_clock,
            metrics=env.metrics,
            journal=env.journal,
            disk_health=storage.disk.health,
            disks=env.disks,
            protocol=ProtocolVersionTracker(
                settings.node.name,
                self.speaks,
                protocol_store,
                storage.layout_store,
            ),
        )

    def _build_view(self) -> Membership:
        settings = self._settings
        env = self._env
        storage = self._storage
        cluster = settings.cluster
        timings = settings.gossip.settings()
        members = storage.node_state.saved_members
        has_cluster = storage.node_state.actor or any(member.layout for member in members)
        if not has_cluster and set(cluster.seeds) <= {settings.advertise.cluster}:
            members = []  # It has only waited with them, and its operator has made it the first.
        swim = SwimMachine(
            timings,
            self.identity.member(),
            cluster.name,
            env.fork_rng(),
            remembered=members,
            addresses=storage.node_state.addresses,
            secret=not cluster.accepts_open,
            reclaims_name=storage.reclaims_name,
        )
        return Membership(
            identity=self.identity,
            client=self.client,
            swim=swim,
            codec=self._codec,
            pauses=env.pauses,
            timeout=max(timings.probe_deadline, PEER_TIMEOUT_S),
            rng=env.fork_rng(),
            in_thread=env.in_thread,
            transfers=self.memory.transfers,
        )
