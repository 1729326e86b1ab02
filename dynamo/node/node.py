"""The service that runs one node: its kernel, its features, and the ports for clients.

At a stop, the node first refuses new clients. It finishes the requests in progress, and then stops
the kernel.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError

from dynamo.config.first_start import Preparation
from dynamo.errors import DynamoError
from dynamo.features.multicore.other_parts import keep_note
from dynamo.http.certificates import FileCertificate, IssuedCertificate
from dynamo.http.optional_tls import OptionalTls
from dynamo.http.site import Site
from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.storage.disk.files import remedy
from dynamo.log import make_logger
from dynamo.node.client_ports import ClientPorts, client_certificate, client_sites
from dynamo.node.features import MORE_ERRORS, Features, build_seams
from dynamo.node.ops import Ops
from dynamo.ops.greeting import greet, warn_of_doubts
from dynamo.ops.problems.rules.snapshot import CertificateUse
from dynamo.rest.apps import rest_apps
from dynamo.rest.openapi.api import OpenApi

log = make_logger()


class Node(Service):
    """A node as a Twisted service."""

    def __init__(self, preparation: Preparation, env: Environment) -> None:
        self._preparation, self._env = preparation, env
        self.config = preparation.config
        self._seams = build_seams(self.config, env)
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
            self.kernel.start()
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
        if self.config.node.process == 0:  # It speaks for the host.
            greet(self.config, asks_for_keys=self.features.asks_for_keys)
        self.features.start()
        self.self_check.start()

    def build(self, make_cluster: Callable[..., ClusterParts] = ClusterParts) -> None:
        """Build the kernel and the features. Nothing runs yet."""
        self.kernel = kernel = Kernel(self.config, self._env, self._seams, make_cluster)
        self.features = Features(kernel, self._preparation)
        kernel.cluster.view.left.addCallback(lambda _: self.on_left())
        # Short names for the simulator and for tests.
        storage, cluster, replica = kernel.storage, kernel.cluster, kernel.replica
        self.coordinator, self.background = kernel.coordinator, kernel.background
        self.engine, self.chunks, self.committer = storage.engine, storage.chunks, storage.committer
        self.records, self.buckets, self.hybrid = storage.records, storage.buckets, storage.hybrid
        self.node_state, self.layout_store = storage.node_state, storage.layout_store
        self.merkle_index = storage.merkle_index
        self.view, self.identity, self.protocol = cluster.view, cluster.identity, cluster.protocol
        self.local, self.changing = replica.local, cluster.ring_changes
        self.tombstone_responder, self.metrics = replica.tombstone_responder, kernel.env.metrics
        self.changes, self.deliveries = self.features.changes, self.features.deliveries
        self.access_setup, self.defaults = (
            self.features.access.setup,
            kernel.coordinator.buckets.defaults,
        )

    def _build_servers(self) -> None:
        kernel, features, env = self.kernel, self.features, self._env
        self._certificate = client_certificate(
            self._preparation, env.reactor.seconds, env.wall_clock
        )
        self._ops = Ops(kernel, self.config, features, self._ending_certificates())
        self.self_check, self.room_store = self._ops.self_check, self._ops.room_store
        apps = (
            *rest_apps(kernel.coordinator),
            *features.routes(),
            *self._ops.routes(),
        )
        apis = (*apps, OpenApi(apps, env.in_thread, features.access.security, MORE_ERRORS).app)
        s3 = None if self.config.listen.s3 is None else features.s3()
        observers = env.metrics.request_answered, kernel.replica.admission.request_waited
        sites = client_sites(self.config, kernel.limits, observers, features.access.gate, apis, s3)
        self.client_ports = ClientPorts(env.reactor, sites, self._client_factory)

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
        self._ops.streams.stop()
        await self.features.stop()
        await self.client_ports.finish(self.config.limits.shutdown_grace)
        self.self_check.stop()

    async def _stop(self) -> None:
        await self.send_clients_away()
        await self.client_ports.close()
        await self.kernel.stop(self.finish_clients())
        if not self._is_supervised:
            log.info("{node} has stopped", node=self.config.node.name)

    def _ending_certificates(self) -> dict[CertificateUse, FileCertificate | IssuedCertificate]:
        """Return the certificates that end one day. A derived one for members never does."""
        found: dict[CertificateUse, FileCertificate | IssuedCertificate] = {}
        if self._certificate is not None:
            found["clients"] = self._certificate
        if isinstance(self.kernel.cluster.tls, FileCertificate):
            found["other nodes"] = self.kernel.cluster.tls
        return found

    def _client_factory(self, site: Site) -> Any:
        if self._certificate is None:
            return site
        # Programs on this machine, such as health checks, may do without TLS. So may everybody if
        # there is no access control. The node refuses the others in words.
        return OptionalTls(
            site,
            self._certificate,
            self._env.reactor,
            lambda: self.config.tls.cert is None,
            site.connections,
        )
