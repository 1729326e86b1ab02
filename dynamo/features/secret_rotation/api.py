"""The `/v1/secret` routes for rotating the cluster secret. Responses never contain the secret."""

from typing import Annotated

import attrs
import msgspec

from dynamo.config.client_certificates import derive_client_ca_pems
from dynamo.errors import OperationRefused
from dynamo.features.secret_rotation.rules import DROP
from dynamo.features.secret_rotation.service import SecretRotator
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.hosts import host_of
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query

_NOT_CHANGED = OperationRefused("secret_not_changed", "The secret cannot be changed now.")


class _SecretRotationJson(msgspec.Struct, forbid_unknown_fields=True):
    without: Annotated[list[str], msgspec.Meta(max_length=100)] = []
    """Down nodes to exclude. They can rejoin only after you install the new secret on them."""


class _SecretStateJson(msgspec.Struct):
    """The state of the latest rotation of the cluster secret."""

    step: int
    """0: never rotated. 1: nodes receive the new secret. 2: they use it. 3: they reject the old."""

    waits_for: dict[str, str]
    """The nodes that have not confirmed the current step, each with a reason or ""."""

    without: tuple[str, ...]

    configured: list[str]
    """The nodes whose configuration contains a secret. A rotation does not update it there."""

    next_ca: str | None
    """The CA certificate (PEM) derived from the current secret. Set while nodes still present
    certificates from an earlier CA to clients."""

    is_withheld: bool = False
    """True if the new secret is withheld from the nodes in `without`."""

    evicted: list[str] = []
    """Further nodes that are evicted and down. They may have missed the rotation."""

    has_own_ca: bool = False
    """True if `cluster.tls.cert` is set."""

    requires_proof: bool = False
    """True if a node needs the secret as well as its certificate. With `has_own_ca`, the nodes in
    `without` are locked out only if this is true."""

    older: list[str] = []
    """Always empty, because every node can require that proof."""


class _ClusterAuthorityJson(msgspec.Struct):
    ca: str
    """The CA certificates (PEM) of secrets/ca.pem, or "" if this node generates no certificate."""


@attrs.define(eq=False, repr=False)
class SecretApi:
    changes: SecretRotator
    cluster: str
    has_own_ca: bool

    app = ApiRoutes()

    @app.route("/v1/secret", methods=["GET"])
    @describe("Cluster", balancing="repeat", responses={200: _SecretStateJson})
    async def get_secret_change(self, request: Request) -> HttpResponse:
        """Get the state of the latest rotation of the cluster secret."""
        read_query(request, NO_PARAMETERS)
        return await self._describe()

    @app.route("/v1/secret/rotate", methods=["POST"])
    @describe(
        "Cluster",
        balancing="once",
        body=_SecretRotationJson,
        responses={200: _SecretStateJson},
        errors=(_NOT_CHANGED,),
    )
    async def rotate_secret(self, request: Request) -> HttpResponse:
        """Start rotating the cluster secret in the background, unless a rotation is running."""
        await self.changes.start_rotation((await read_json(request, _SecretRotationJson)).without)
        return await self._describe()

    @app.route("/v1/secret/ca", methods=["GET"])
    @describe(
        "Cluster", needs="observe", balancing="repeat", responses={200: _ClusterAuthorityJson}
    )
    async def get_ca(self, request: Request) -> HttpResponse:
        """Get the CA with which a client of a load balancer can verify the nodes behind it."""
        read_query(request, NO_PARAMETERS)
        ca = derive_client_ca_pems(self.changes.local_secrets.certificate_secrets, self.cluster)
        return json_response(_ClusterAuthorityJson(ca.decode()))

    @app.route("/v1/secret/ca", methods=["DELETE"])
    @describe(
        "Cluster", balancing="once", responses={200: _SecretStateJson}, errors=(_NOT_CHANGED,)
    )
    async def drop_former_ca(self, request: Request) -> HttpResponse:
        """Retire the CA of an earlier secret. Clients must already trust `next_ca`."""
        read_query(request, NO_PARAMETERS)
        await self.changes.retire_former_ca()
        return await self._describe()

    async def _describe(self) -> HttpResponse:
        change = self.changes.latest
        local_secrets = self.changes.local_secrets
        if change is None:
            return json_response(_SecretStateJson(0, {}, (), [], None))
        excluded_hosts = self.changes.excluded_hosts(change)
        replies = await self.changes.query_members(excluded_hosts)
        waits_for = {
            host_of(name): "It does not respond." if reply is None else reply.obstacle
            for name, reply in replies.items()
            if reply is None or not change.is_step_complete(reply.fingerprints)
        }
        configured_hosts = {
            host_of(name) for name, reply in replies.items() if reply and reply.is_configured
        }
        next_ca = None
        if change.step == DROP and change.sealed_for_clients and local_secrets.certificate_secrets:
            next_ca = derive_client_ca_pems(
                local_secrets.current.secrets[:1], self.cluster
            ).decode()
        state = _SecretStateJson(
            change.step,
            waits_for,
            excluded_hosts,
            sorted(configured_hosts),
            next_ca,
            bool(change.recipients),
            [host for host in self.changes.list_evicted_hosts() if host not in excluded_hosts],
            self.has_own_ca,
            change.requires_proof,
        )
        return json_response(state)
