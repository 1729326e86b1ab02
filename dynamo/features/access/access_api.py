"""`/v1/access`: reports the client's identity, and node addresses for failover."""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Literal

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.features.access.keys_api import KeyJson, KeysApi
from dynamo.features.access.permissions import RequestAccess, access_of
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.rest.parameters import NO_PARAMETERS, Timestamp, read_query
from dynamo.text.timestamps import timestamp

NODES_MAX = 16
"""Maximum node addresses per response. A few are enough for client failover."""


class _TemporarySessionJson(msgspec.Struct):
    """The holder and the expiry of temporary credentials."""

    subject: str
    expires: Timestamp
    issuer: str | None
    """The URL of the issuer that has confirmed `subject`. Without one, the client chose it."""

    display_name: str | None


class _OwnFolderJson(msgspec.Struct):
    """A folder that a grant or the policy of the key names, and that the client may list."""

    bucket: str
    prefix: str
    personal: bool
    """True if a policy variable, such as the user's subject, is part of its name."""


class _AccessJson(msgspec.Struct):
    """The client's identity and the cluster's addresses. Anonymous clients get no addresses."""

    access: Literal["keys", "open"]
    """`keys` if clients need an access key."""

    client: Literal["everybody", "nobody", "key", "admin", "metrics"]
    """The kind of client: `everybody` if access is open, `nobody` if no credential was sent."""

    key: KeyJson | None
    s3: str | None
    """This node's S3 endpoint."""

    cluster: str | None
    nodes: list[str]
    """The addresses of some nodes that are up, this node first."""

    session: _TemporarySessionJson | msgspec.UnsetType = msgspec.UNSET
    """Present for temporary credentials. `key` is then their parent."""

    folders: list[_OwnFolderJson] | msgspec.UnsetType = msgspec.UNSET
    """Present for a key: up to 16 of its own folders, the personal ones first."""

    may_create_buckets: bool | msgspec.UnsetType = msgspec.UNSET
    """Present for a key: whether it may create a bucket of some name."""

    may_observe: bool | msgspec.UnsetType = msgspec.UNSET
    """Present for a key: whether it may see the state of the cluster on this port."""


@attrs.define(eq=False, repr=False)
class AccessApi:
    keys: KeysApi
    s3: str | None

    cluster: str
    nodes: Callable[[], Iterable[str]]
    """Returns the API addresses of live nodes, this node first."""

    app = ApiRoutes()

    @app.route("/v1/access", methods=["GET"])
    @describe("Keys", needs="identity", balancing="repeat", responses={200: _AccessJson})
    def get_access(self, request: Request) -> HttpResponse:
        """Check a credential, and get the addresses of other nodes.

        Anonymous requests are allowed. An invalid or revoked credential is rejected.
        """
        read_query(request, NO_PARAMETERS)
        client = access_of(request)
        is_authenticated = client.kind != "nobody"
        content = _AccessJson(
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
                _OwnFolderJson(*folder) for folder in client.list_own_folders(grants)
            ]
            content.may_create_buckets = client.can_create_buckets()
            content.may_observe = client.is_observer and request.is_on_operator_port
        if client.session is not None:
            expires = timestamp(client.session.expires_s * 1000)
            content.session = _TemporarySessionJson(
                client.subject, expires, client.issuer or None, client.display_name or None
            )
        return json_response(content, headers=[(b"Cache-Control", b"no-store")])

    def _describe_key(self, client: RequestAccess) -> KeyJson:
        """Omit the key's authors, and the permissions of which a session policy leaves a part."""
        key = replace(self.keys.describe(client.key_id), created_by=None, rotated_by=None)
        if client.session is not None and client.session.policy:
            return replace(key, rights=[], in_all_buckets=[], policy=None)
        return key
