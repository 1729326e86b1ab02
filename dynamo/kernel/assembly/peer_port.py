"""The inter-node listener: HTTP, over TLS if the cluster has a secret."""

from typing import Any

from twisted.internet.defer import maybeDeferred

from dynamo.http.listening import BACKLOG, drain_site, listen_exclusively
from dynamo.http.optional_tls import OptionalTlsFactory
from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.extension_points import ExtensionPoints
from dynamo.kernel.assembly.limits import SharedLimits
from dynamo.kernel.assembly.replica import ReplicaParts
from dynamo.kernel.peers.api import PeerApi
from dynamo.kernel.peers.member_tls import accepts_plaintext
from dynamo.kernel.settings import Settings

PEER_GRACE_S = 1.0
"""Grace period for in-flight peer requests at shutdown."""


class PeerPort:
    def __init__(
        self,
        settings: Settings,
        env: Environment,
        extensions: ExtensionPoints,
        cluster: ClusterParts,
        replica: ReplicaParts,
        limits: SharedLimits,
    ) -> None:
        self._settings = settings
        self._reactor = env.reactor
        self._cluster = cluster
        fences = replica.tombstone_responder.fences
        api = PeerApi(
            replica.local, cluster.view, cluster.signer, env.wall_clock, extensions.messages, fences
        )
        self.site = limits.build_peer_site(api.app)

    def open(self) -> None:
        """Start listening. Raise `CannotListenError` if the port is in use."""
        site = self.site
        authenticator = self._cluster.authenticator
        factory: Any = site
        if authenticator is not None:
            factory = OptionalTlsFactory(
                site, authenticator, self._reactor, self._accepts_plaintext, site.connections
            )
        self._port = listen_exclusively(
            self._reactor, self._settings.listen.cluster, factory, BACKLOG
        )

    async def close(self) -> None:
        """Stop listening and drain in-flight requests."""
        await maybeDeferred(self._port.stopListening)
        await drain_site(self.site, PEER_GRACE_S, self._reactor)

    def _accepts_plaintext(self) -> bool:
        """Return True if members may still talk to this node without TLS."""
        members = (peer.member for peer in self._cluster.view.peers.by_name.values())
        return accepts_plaintext(self._settings.cluster, members)
