"""The service that runs one node: its kernel, features and client ports.

Shutdown stops accepting clients, drains the requests in flight, and then stops the kernel.
"""

from collections.abc import Callable

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError

from dynamo.config.first_start import Preparation
from dynamo.errors import DynamoError
from dynamo.http.listening import wait_at_most
from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.storage.disk.files import suggest_remedy
from dynamo.log import make_logger
from dynamo.node.client_ports import build_client_ports, client_certificate
from dynamo.node.features import EXTRA_ERRORS, FeatureServices, build_extensions
from dynamo.node.ops import NodeMonitoring
from dynamo.ops.startup_log import log_endpoints, log_startup, warn_of_suspicious_values
from dynamo.rest.apps import rest_apps
from dynamo.rest.openapi.api import OpenApiRoutes
lazy from dynamo.node.s3_port import build_s3

AUDIT_FLUSH_S = 2.0
"""The timeout for flushing the audit log at shutdown."""

log = make_logger()


class Node(Service):
    """A node as a Twisted service."""

    def __init__(self, preparation: Preparation, env: Environment) -> None:
        self._preparation = preparation
        self.env = env
        self.config = preparation.config
        self._extensions = build_extensions(self.config, env)
        self.is_damaged = False
        """True if the store was found corrupt, so shutdown must not be delayed."""
        self.on_left: Callable[[], object] = lambda: None
        """Called when this node has been decommissioned and can be stopped."""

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
        warn_of_suspicious_values(self.config)
        try:
            self.build()
            self._build_servers()
            self.kernel.start()
            # Clients come last, because their requests need all other parts.
            if not is_supervised:
                self.client_ports.open()
        except (CannotListenError, OSError) as error:
            reason = str(error)
            if isinstance(error, OSError) and error.filename:
                reason = f"{error.filename} cannot be used ({error.strerror}). "
                reason += f"{suggest_remedy(error.errno).capitalize()}."
            raise DynamoError(reason) from None
        if self.config.node.process == 0:  # Only the primary process logs this.
            log_startup(self.config, requires_keys=self.features.access.requires_keys)
            log_endpoints(self._preparation)
        self.features.start()
        self.self_check.start()

    def build(self, make_cluster: Callable[..., ClusterParts] = ClusterParts) -> None:
        """Build the kernel and the features. Nothing runs yet."""
        self.kernel = Kernel(self.config, self.env, self._extensions, make_cluster)
        self.features = FeatureServices(self.kernel, self._preparation)
        self.kernel.cluster.view.layout_host.left_ring.addCallback(lambda _: self.on_left())

    def _build_servers(self) -> None:
        kernel = self.kernel
        features = self.features
        env = self.env
        certificate = client_certificate(self.config, features.secret.local_secrets, env)
        self._ops = NodeMonitoring(kernel, self.config, features, certificate)
        self.self_check = self._ops.self_check
        apps = (
            *rest_apps(kernel.coordinator, features.uploads),
            *features.routes(),
            *self._ops.routes(),
        )
        apps = (
            *apps,
            OpenApiRoutes(apps, env.in_thread, features.access.security, EXTRA_ERRORS).app,
        )
        s3 = None
        if self.config.listen.s3 is not None:
            s3 = build_s3(kernel, features, self._ops.readiness)
        self.client_ports = build_client_ports(
            kernel,
            certificate,
            features.access,
            apps,
            s3,
            self.config.http.trusted_proxies,
        )
        for _, site in self.client_ports.sites:
            site.usage = features.usage
        self._ops.readiness.client_ports = self.client_ports

    def stopService(self) -> Deferred[None]:
        super().stopService()
        return Deferred.fromCoroutine(self._stop())

    async def drain_clients(self) -> None:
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
        """Stop accepting clients, and drain the requests in flight."""
        # An open event stream would use up the whole grace period.
        self._ops.streams.stop()
        await self.features.stop()
        await self.client_ports.finish(self.config.limits.shutdown_grace)
        await wait_at_most(self.features.audit.flush(), AUDIT_FLUSH_S, self.env.reactor)
        self.self_check.stop()

    async def _stop(self) -> None:
        await self.drain_clients()
        await self.client_ports.close()
        await self.kernel.stop(self.finish_clients())
        if not self._is_supervised:
            log.info("{node} has stopped", node=self.config.node.name)
