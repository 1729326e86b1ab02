"""The kernel of one node: its layers, and the order in which they start and stop."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from twisted.internet.defer import maybeDeferred

from dynamo.errors import DynamoError, StorageFault
from dynamo.http.listening import wait_at_most
from dynamo.kernel.assembly.background import BackgroundTasks
from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.assembly.coordinator import build_coordinator
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.extension_points import ExtensionPoints
from dynamo.kernel.assembly.limits import SharedLimits
from dynamo.kernel.assembly.peer_port import PeerPort
from dynamo.kernel.assembly.replica import ReplicaParts
from dynamo.kernel.assembly.storage import StorageParts
from dynamo.kernel.rebalance.outdated_recovery import OutdatedNodeRecovery
from dynamo.kernel.redundancy.comparison import ReplicaComparisonTracker
from dynamo.kernel.redundancy.service import RedundancyService
from dynamo.kernel.settings import Settings

ANNOUNCE_STOP_S = 5.0
"""Timeout for announcing shutdown to the other members."""


class Kernel:
    """A member of a Dynamo cluster, without ports for clients. Nothing runs before `start`.

    Raise `DynamoError` or `OSError` if the disk cannot be used. `make_cluster` lets tests replace
    gossip and the network.
    """

    def __init__(
        self,
        settings: Settings,
        env: Environment,
        extensions: ExtensionPoints,
        make_cluster: Callable[..., ClusterParts] = ClusterParts,
    ) -> None:
        self.settings = settings
        self.env = env
        self.extensions = extensions
        common_args = settings, env, extensions
        self.storage = storage = StorageParts(settings, env, self._observe_timestamp)
        self.cluster = cluster = make_cluster(*common_args, storage, self._reconnect_peers)
        self.replica = replica = ReplicaParts(settings, env, storage, cluster)
        self.limits = SharedLimits(
            settings.limits,
            env,
            extensions,
            cluster.memory,
            replica.admission,
            cluster.view.silence_grace_s,
        )
        self.coordinator = build_coordinator(
            *common_args, storage, cluster, replica, self.limits.clients
        )
        self.background = BackgroundTasks(
            settings, env, storage, cluster, replica, self.coordinator
        )
        self.redundancy = RedundancyService(
            cluster.view,
            self.background.inventory,
            replica.read_dependencies,
            storage.disk.health,
            ReplicaComparisonTracker(self.background.anti_entropy, storage.disk.health),
            self.background.cleanup,
            storage.standing,
        )
        replica.local.handlers.update(self.redundancy.handlers())
        self.coordinator.locator = self.redundancy.locator
        self.shutdown_hooks: list[Callable[[], Awaitable[None]]] = []
        """Run after tasks and networking have stopped, while the store still accepts commits."""

    def start(self) -> None:
        """Start serving peers and join the cluster. Raise `CannotListenError` if a port is in
        use."""
        common_args = self.settings, self.env, self.extensions
        self.peer_port = PeerPort(*common_args, self.cluster, self.replica, self.limits)
        self.peer_port.open()
        self.join()
        self.cluster.view.watch_ring(self._prepare_reservations)
        self._prepare_reservations()
        self.env.pauses.start()
        self.background.start()
        self._outdated_recovery = OutdatedNodeRecovery(
            self.cluster.view, self.storage.decisions, self.env.rng
        )
        self._outdated_recovery.start()

    def _prepare_reservations(self) -> None:
        """Do the disk write that reserving dots requires now, so a later stall cannot block it."""
        if len(self.cluster.view.ring.hosts) > 1:
            # The self-check reports a disk that cannot be written.
            self.replica.reserver.persist_crash_marker().addErrback(
                lambda failure: failure.trap(DynamoError)
            )

    def join(self) -> None:
        """Open the gossip port and contact the other members."""
        view = self.cluster.view
        (host, port) = self.settings.listen.cluster
        self._gossip_port = self.env.reactor.listenUDP(
            port, view.gossip, interface=host, maxPacketSize=65536
        )
        view.start(self.replica.local, self.background)

    async def stop(self, last_requests: Awaitable[None] | None = None) -> None:
        """Announce shutdown, then stop background tasks, networking and storage.

        `last_requests` completes when client requests have drained. Peers are notified meanwhile.
        """
        storage = self.storage
        cluster = self.cluster
        announcement = cluster.view.gossip_host.announce_stop()
        if last_requests is not None:
            await last_requests
        await wait_at_most(announcement, ANNOUNCE_STOP_S, self.env.reactor)
        await self.peer_port.close()
        self.background.runner.stop()
        self._outdated_recovery.stop()
        cluster.view.stop()
        self.env.pauses.stop()
        await maybeDeferred(self._gossip_port.stopListening)
        with suppress(StorageFault):  # Shutdown must complete even if the disk has failed.
            await self.replica.reserver.close()
            for hook in self.shutdown_hooks:
                await hook()
        await storage.disk.stop_reading()
        await storage.committer.close()
        cluster.peer_agent.close()
        await storage.disk.stop()

    def use_secrets(self, secrets: Sequence[str]) -> None:
        """Switch cluster secrets: sign with the first, and accept any.

        Peer connections are re-authenticated after their in-flight requests finish.
        """
        self.cluster.use_secrets(secrets)
        self._reconnect_peers()

    def require_secret_proof(self) -> None:
        """From now on, do not admit a peer by the operator's certificate alone."""
        authenticator = self.cluster.authenticator
        if authenticator is not None and authenticator.require_proof():
            self._reconnect_peers()

    # Callbacks from lower layers to layers that are built later.

    def _observe_timestamp(self, stamp: int) -> None:
        hybrid = self.storage.hybrid
        if stamp > hybrid.last:
            hybrid.observe(self.cluster.agreed_clock.wall_ms(), stamp)

    def _reconnect_peers(self) -> None:
        """Reopen all peer connections, so that they authenticate against the current CAs."""
        self.cluster.peer_agent.reset()
        self.peer_port.site.close_connections()
