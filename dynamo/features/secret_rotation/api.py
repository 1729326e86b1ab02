"""The `/v1/secret` routes for rotating the cluster secret. Responses never contain the secret."""

import attrs

from dynamo.api import secret as api
from dynamo.config.client_certificates import derive_client_ca_pems
from dynamo.errors import OperationRefused
from dynamo.features.secret_rotation.rules import DROP
from dynamo.features.secret_rotation.service import SecretRotator
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.hosts import host_of
from dynamo.rest.serving import serve

_NOT_CHANGED = OperationRefused("secret_not_changed", "The secret cannot be changed now.")


@attrs.define(eq=False, repr=False)
class SecretApi:
    changes: SecretRotator
    cluster: str
    has_own_ca: bool

    app = ApiRoutes()

    @serve(app, api.get_secret_change)
    @describe("Cluster", balancing="repeat")
    async def get_secret_change(self, request: Request) -> api.SecretStateJson:
        return await self._describe()

    @serve(app, api.rotate_secret)
    @describe("Cluster", balancing="once", errors=(_NOT_CHANGED,))
    async def rotate_secret(
        self, request: Request, body: api.SecretRotationJson
    ) -> api.SecretStateJson:
        await self.changes.start_rotation((body).without)
        return await self._describe()

    @serve(app, api.get_ca)
    @describe("Cluster", needs="observe", balancing="repeat")
    async def get_ca(self, request: Request) -> api.ClusterAuthorityJson:
        ca = derive_client_ca_pems(self.changes.local_secrets.certificate_secrets, self.cluster)
        return api.ClusterAuthorityJson(ca.decode())

    @serve(app, api.drop_former_ca)
    @describe("Cluster", balancing="once", errors=(_NOT_CHANGED,))
    async def drop_former_ca(self, request: Request) -> api.SecretStateJson:
        await self.changes.retire_former_ca()
        return await self._describe()

    async def _describe(self) -> api.SecretStateJson:
        change = self.changes.latest
        local_secrets = self.changes.local_secrets
        if change is None:
            return api.SecretStateJson(0, {}, (), [], None)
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
        return api.SecretStateJson(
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
