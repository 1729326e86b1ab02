"""`/v1/access`: reports the client's identity, and node addresses for failover."""

from collections.abc import Callable, Iterable
from itertools import islice

import attrs
from msgspec.structs import replace

from dynamo.api import access as api
from dynamo.api.keys import KeyJson
from dynamo.features.access.keys_api import KeysApi
from dynamo.features.access.permissions import RequestAccess, access_of
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.rest.serving import NO_STORE, Reply, serve
from dynamo.text.timestamps import timestamp

NODES_MAX = 16
"""Maximum node addresses per response. A few are enough for client failover."""


@attrs.define(eq=False, repr=False)
class AccessApi:
    keys: KeysApi
    s3: str | None

    cluster: str
    nodes: Callable[[], Iterable[str]]
    """Returns the API addresses of live nodes, this node first."""

    app = ApiRoutes()

    @serve(app, api.get_access)
    @describe("Keys", needs="identity", balancing="repeat")
    def get_access(self, request: Request) -> Reply[api.AccessJson]:
        client = access_of(request)
        is_authenticated = client.kind != "nobody"
        content = api.AccessJson(
            access="keys" if client.is_limited else "open",
            client=client.kind,
            key=self._describe_key(client) if client.kind == "key" else None,
            s3=self.s3 if is_authenticated else None,
            cluster=self.cluster if is_authenticated else None,
            nodes=list(islice(self.nodes(), NODES_MAX)) if is_authenticated else [],
        )
        if content.key is not None:
            grants = ((right.bucket, right.prefix or "") for right in content.key.rights)
            content.folders = [
                api.OwnFolderJson(*folder) for folder in client.list_own_folders(grants)
            ]
            content.may_create_buckets = client.can_create_buckets()
            content.may_observe = client.is_observer and request.is_on_operator_port
        if client.session is not None:
            expires = timestamp(client.session.expires_s * 1000)
            content.session = api.TemporarySessionJson(
                client.subject, expires, client.issuer or None, client.display_name or None
            )
        return Reply(content, NO_STORE)

    def _describe_key(self, client: RequestAccess) -> KeyJson:
        """Omit the key's authors, and the permissions of which a session policy leaves a part."""
        key = replace(self.keys.describe(client.key_id), created_by=None, rotated_by=None)
        if client.session is not None and client.session.policy:
            return replace(key, rights=[], in_all_buckets=[], policy=None)
        return key
