"""Access control of the API port: every route with every kind of client."""

import base64
from functools import cache, wraps
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.task import Clock

from dynamo.api.keys import RightName
from dynamo.errors import AccessDenied, BucketExists, NoSuchBucket
from dynamo.features.access.access_api import AccessApi
from dynamo.features.access.credentials import Credentials
from dynamo.features.access.gate import AccessGate
from dynamo.features.access.key_limits import KeyLimits
from dynamo.features.access.keys import AccessKeyManager, NewKey, NoSuchKey
from dynamo.features.access.keys_api import KeysApi
from dynamo.features.access.proxies import ProxyProblemSource
from dynamo.features.access.rules.entries import Right
from dynamo.features.access.rules.signature_v4 import presign_query
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes, Site, site
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.wire.peer_messages import BucketClaimReply
from dynamo.rest.permissions import permissions_of
from tests.support.aged import open_table
from tests.support.http import Client
from tests.support.routes import find_apis

APIS = find_apis()
CLIENTS = (
    "nobody",
    "read",
    "write",
    "owner",
    "other",
    "maker",
    "admin",
    "metrics",
    "expired",
    "revoked",
)
"""`other` owns another bucket, and `maker` has no right but to make buckets."""

NOBODY_ELSE = frozenset(("admin",))
ANY_KEY = frozenset(("read", "write", "owner", "other", "maker", "admin"))
ALL = frozenset(CLIENTS)
ROWS: dict[str, frozenset[str]] = {
    "GET /": ALL,
    "GET /console": ALL,
    "GET /console/<rest:file>": ALL,
    "GET /openapi.json": ALL,
    "GET /v1": ALL,
    "GET /healthz": ALL,
    "GET /readyz": ALL,
    "GET /metrics": frozenset(("admin", "metrics")),
    "GET /status/": ANY_KEY,
    "POST /status/": ANY_KEY,
    "GET /file/<bucket>/<rest:key>": frozenset(("read", "owner")),
    "GET /v1/access": ALL - {"expired", "revoked"},
    "GET /v1/buckets": ANY_KEY,
    "GET /v1/buckets/<bucket>": frozenset(("read", "write", "owner", "admin")),
    "GET /v1/buckets/<bucket>/ring": frozenset(("read", "write", "owner", "admin")),
    "PUT /v1/buckets/<bucket>": frozenset(("owner", "admin")),
    "PATCH /v1/buckets/<bucket>": frozenset(("owner", "admin")),
    "GET /v1/deleted-buckets": frozenset(("admin",)),
    "POST /v1/deleted-buckets/<bucket>/undelete": frozenset(("admin",)),
    "POST /v1/deleted-buckets/<bucket>/purge": frozenset(("admin",)),
    "DELETE /v1/buckets/<bucket>": frozenset(("owner", "admin")),
    "GET /v1/buckets/<bucket>/objects": frozenset(("read", "owner")),
    "GET /v1/buckets/<bucket>/objects/<rest:key>": frozenset(("read", "owner")),
    "PUT /v1/buckets/<bucket>/objects/<rest:key>": frozenset(("write", "owner")),
    "DELETE /v1/buckets/<bucket>/objects/<rest:key>": frozenset(("write", "owner")),
    "GET /v1/buckets/<bucket>/versions/<rest:key>": frozenset(("read", "owner")),
    "DELETE /v1/buckets/<bucket>/versions/<rest:key>": frozenset(("write", "owner")),
    "GET /v1/buckets/<bucket>/versions": frozenset(("read", "owner")),
    "GET /v1/limits": ALL - {"expired", "revoked"},
    "GET /v1/buckets/<bucket>/uploads": frozenset(("write", "owner")),
    "PUT /v1/buckets/<bucket>/uploads/<rest:key>": frozenset(("write", "owner")),
    "GET /v1/buckets/<bucket>/parts/<rest:key>": frozenset(("write", "owner")),
    "DELETE /v1/buckets/<bucket>/parts/<rest:key>": frozenset(("write", "owner")),
    "GET /v1/buckets/<bucket>/deleted": frozenset(("read", "owner")),
    "GET /v1/buckets/<bucket>/tags/<rest:key>": frozenset(("read", "owner")),
    "PUT /v1/buckets/<bucket>/tags/<rest:key>": frozenset(("write", "owner")),
    "GET /v1/buckets/<bucket>/retention/<rest:key>": frozenset(("read", "owner")),
    "PUT /v1/buckets/<bucket>/retention/<rest:key>": frozenset(("write", "owner")),
    "GET /v1/buckets/<bucket>/legal-hold/<rest:key>": frozenset(("read", "owner")),
    "PUT /v1/buckets/<bucket>/legal-hold/<rest:key>": frozenset(("write", "owner")),
    "GET /v1/buckets/<bucket>/zip": frozenset(("read", "owner")),
    "POST /v1/buckets/<bucket>/zip": frozenset(("read", "owner")),
    "GET /v1/buckets/<bucket>/zip/link": frozenset(("read", "owner")),
    "POST /v1/buckets/<bucket>/restore": ANY_KEY,
    "GET /v1/buckets/<bucket>/deliveries": frozenset(("owner", "admin")),
    "GET /v1/codes": ANY_KEY,
    "GET /v1/buckets/<bucket>/code": frozenset(("read", "write", "owner", "admin")),
    "PUT /v1/buckets/<bucket>/code": frozenset(("owner", "admin")),
    "GET /v1/buckets/<bucket>/fragments/<rest:key>": frozenset(("read", "owner")),
    "GET /v1/deliveries": NOBODY_ELSE,
    "GET /v1/buckets/<bucket>/changes": frozenset(("read", "owner")),
    "GET /v1/mirrors": ANY_KEY,
    "POST /v1/buckets/<bucket>/mirrors": frozenset(("owner", "admin")),
    "DELETE /v1/buckets/<bucket>/mirrors/<mirror_id>": frozenset(("owner", "admin")),
    "POST /v1/buckets/<bucket>/mirrors/<mirror_id>/verify": frozenset(("owner", "admin")),
    "POST /v1/buckets/<bucket>/mirrors/<mirror_id>/resume": frozenset(("owner", "admin")),
    "GET /v1/backup/catalog": NOBODY_ELSE,
    "POST /v1/backup/catalog": NOBODY_ELSE,
    "POST /v1/backup/last": NOBODY_ELSE,
    "POST /v1/backup/changes": NOBODY_ELSE,
    "POST /v1/backup/listing": NOBODY_ELSE,
    "POST /v1/backup/records": NOBODY_ELSE,
    "POST /v1/backup/content": NOBODY_ELSE,
    "POST /v1/backup/verify": NOBODY_ELSE,
    "POST /v1/backup/entries": NOBODY_ELSE,
    "POST /v1/backup/buckets": NOBODY_ELSE,
    "POST /v1/backup/files": NOBODY_ELSE,
    "POST /v1/backup/uploads": NOBODY_ELSE,
    "POST /v1/backup/segments": NOBODY_ELSE,
    "POST /v1/backup/finish": NOBODY_ELSE,
    "GET /v1/migrations/buckets": NOBODY_ELSE,
    "POST /v1/migrations/begin": NOBODY_ELSE,
    "POST /v1/migrations/files": NOBODY_ELSE,
    "POST /v1/migrations/changes": NOBODY_ELSE,
    "POST /v1/migrations/uploads": NOBODY_ELSE,
    "POST /v1/migrations/segments": NOBODY_ELSE,
    "POST /v1/migrations/abort": NOBODY_ELSE,
    "POST /v1/migrations/keys": NOBODY_ELSE,
    "POST /v1/migrations/finish": NOBODY_ELSE,
    "POST /v1/migrations/abandon": NOBODY_ELSE,
    "GET /v1/buckets/<bucket>/webhooks": frozenset(("owner", "admin")),
    "POST /v1/buckets/<bucket>/webhooks": frozenset(("owner", "admin")),
    "DELETE /v1/buckets/<bucket>/webhooks/<name>": frozenset(("owner", "admin")),
    "GET /v1/webhooks": NOBODY_ELSE,
    "POST /v1/webhooks": NOBODY_ELSE,
    "PUT /v1/webhooks/<name>": NOBODY_ELSE,
    "DELETE /v1/webhooks/<name>": NOBODY_ELSE,
    "GET /v1/remotes": NOBODY_ELSE,
    "POST /v1/remotes": NOBODY_ELSE,
    "PUT /v1/remotes/<name>": NOBODY_ELSE,
    "DELETE /v1/remotes/<name>": NOBODY_ELSE,
    "PUT /v1/buckets/<bucket>/settings": ANY_KEY,
    "GET /v1/buckets/<bucket>/keys": frozenset(("owner", "admin")),
    "GET /v1/buckets/<bucket>/audit": frozenset(("owner", "admin")),
    "GET /v1/buckets/<bucket>/access": frozenset(("owner", "admin")),
    "PUT /v1/buckets/<bucket>/keys/<key_id>": frozenset(("owner", "admin")),
    "DELETE /v1/buckets/<bucket>/keys/<key_id>": frozenset(("owner", "admin")),
    "GET /v1/ring/<bucket>/<rest:key>": frozenset(("read", "owner")),
    "POST /v1/links": ANY_KEY,
    "GET /v1/keys": NOBODY_ELSE,
    "GET /v1/issuers": NOBODY_ELSE,
    "PUT /v1/issuers/<issuer>": NOBODY_ELSE,
    "DELETE /v1/issuers/<issuer>": NOBODY_ELSE,
    "POST /v1/issuers/<issuer>/logout": NOBODY_ELSE,
    "POST /v1/trust-rules": NOBODY_ELSE,
    "DELETE /v1/trust-rules/<rule_id>": NOBODY_ELSE,
    "GET /v1/sign-in": ALL - {"expired", "revoked"},
    "POST /v1/sign-in/<issuer>/start": ALL - {"expired", "revoked"},
    "POST /v1/sign-in/<issuer>/finish": ALL - {"expired", "revoked"},
    "POST /v1/keys": NOBODY_ELSE,
    "DELETE /v1/keys/<key_id>": NOBODY_ELSE,
    "POST /v1/keys/<key_id>/rotate": NOBODY_ELSE,
    "PUT /v1/keys/<key_id>/policy": NOBODY_ELSE,
    "DELETE /v1/keys/<key_id>/policy": NOBODY_ELSE,
    "PUT /v1/keys/<key_id>/inherited-policy": NOBODY_ELSE,
    "PUT /v1/keys/<key_id>/import": NOBODY_ELSE,
    "POST /v1/keys/<key_id>/disable": NOBODY_ELSE,
    "POST /v1/keys/<key_id>/check": NOBODY_ELSE,
    "PUT /v1/keys/<key_id>/rights": NOBODY_ELSE,
    "DELETE /v1/keys/<key_id>/rights": NOBODY_ELSE,
    "PUT /v1/keys/<key_id>/expiry": NOBODY_ELSE,
    "PUT /v1/keys/<key_id>/observe": NOBODY_ELSE,
    "GET /v1/apply/survey": NOBODY_ELSE,
    "POST /v1/apply/check": NOBODY_ELSE,
    "PUT /v1/token": NOBODY_ELSE,
    "GET /v1/secret": NOBODY_ELSE,
    "POST /v1/secret/rotate": NOBODY_ELSE,
    "GET /v1/secret/ca": NOBODY_ELSE,
    "DELETE /v1/secret/ca": NOBODY_ELSE,
    "GET /v1/cluster": NOBODY_ELSE,
    "POST /v1/cluster/leave": NOBODY_ELSE,
    "POST /v1/disks": NOBODY_ELSE,
    "POST /v1/disks/salvage": NOBODY_ELSE,
    "POST /v1/cluster/remove": NOBODY_ELSE,
    "POST /v1/cluster/accept-loss": NOBODY_ELSE,
    "GET /v1/cluster/merge": NOBODY_ELSE,
    "POST /v1/cluster/merge": NOBODY_ELSE,
    "GET /v1/cluster/settings": NOBODY_ELSE,
    "GET /v1/cluster/health": NOBODY_ELSE,
    "GET /v1/problems": NOBODY_ELSE,
    "GET /v1/redundancy": NOBODY_ELSE,
    "GET /v1/rollback": NOBODY_ELSE,
    "GET /v1/orphans": NOBODY_ELSE,
    "POST /v1/orphans/discard": NOBODY_ELSE,
    "GET /v1/aside": NOBODY_ELSE,
    "GET /v1/aside/files/<file_id>": NOBODY_ELSE,
    "POST /v1/aside/restore": NOBODY_ELSE,
    "POST /v1/aside/discard": NOBODY_ELSE,
    "PUT /v1/rebuild/pause": NOBODY_ELSE,
    "GET /v1/merge-conflicts/<bucket>": NOBODY_ELSE,
    "POST /v1/merge-conflicts/<bucket>": NOBODY_ELSE,
    "PUT /v1/snapshot/hold": NOBODY_ELSE,
    "DELETE /v1/snapshot/hold": NOBODY_ELSE,
    "GET /v1/scrub": NOBODY_ELSE,
    "POST /v1/scrub/files": NOBODY_ELSE,
    "GET /v1/room": NOBODY_ELSE,
    "GET /v1/audit": NOBODY_ELSE,
    "GET /v1/trace": NOBODY_ELSE,
    "GET /v1/usage": NOBODY_ELSE,
    "GET /v1/events": NOBODY_ELSE,
    "GET /v1/ring": NOBODY_ELSE,
    "GET /v1/repair": NOBODY_ELSE,
    "GET /v1/ring/plan": NOBODY_ELSE,
    "GET /v1/background": NOBODY_ELSE,
    "POST /v1/background/<task>/pause": NOBODY_ELSE,
    "POST /v1/background/<task>/resume": NOBODY_ELSE,
    "POST /v1/background/<task>/hurry": NOBODY_ELSE,
}
"""The clients that may use each route. The requests are about the bucket `b`, which exists."""

IN_HANDLERS = {
    f"POST /{what}/"
    for what in (
        "create/bucket",
        "delete/bucket",
        "create/file",
        "update/file",
        "delete/file",
        "read/file",
    )
} | {
    "GET /v1/buckets/<bucket>/settings",
    "DELETE /v1/buckets/<bucket>/objects",
    "PUT /v1/buckets/<bucket>/parts/<rest:key>",
    *(
        f"POST /v1/buckets/<bucket>/{what}/<rest:key>"
        for what in ("uploads", "parts", "copy", "move")
    ),
}
"""The permission depends on the body or on an upload, so the handlers check it."""


class NoFiles:
    """A coordinator whose buckets are empty."""

    async def get(self, bucket, key, **options):
        return SimpleNamespace(record=SimpleNamespace(siblings=tuple))


class Alone:
    """The view of a node that is the only member of its cluster."""

    joined = True
    layout = Layout()

    def members(self) -> list[Any]:
        return []

    def check_stale(self) -> bool:
        return False

    def check_missed_metadata(self) -> bool:
        return self.check_stale()


class Returning(Alone):
    """The view of a node that was away, and does not reach the others in time."""

    def check_stale(self) -> bool:
        return True

    async def catch_up(self) -> None:
        pass

    async def require_metadata(self, *, needs_tcp: bool = False) -> None:
        pass


class LocalBuckets(BucketCoordinator):
    """Carries out changes on the table of one node, without other members."""

    def __init__(self, table: BucketTable) -> None:
        self.table = table
        self.view = Alone()  # type: ignore[assignment]
        self._changes_made = 0
        self.elsewhere: dict[str, Bucket] = {}
        """Buckets that other members know."""

    async def find(self, name: str) -> Bucket:
        if name not in self.elsewhere:
            raise NoSuchBucket(name)
        self.table.merge([self.elsewhere[name]])
        return self.elsewhere[name]

    async def read_latest(self, name: str) -> Bucket:
        return self.table.get(name)

    async def create_or_update(  # type: ignore[override]
        self, name: str, properties: BucketProperties, *, change: bool, **options: Any
    ) -> BucketClaimReply:
        self._changes_made += 1
        known = self.table.get(name)
        if known.exists and not change:
            raise BucketExists(name)
        made = (
            known.change(self._changes_made, properties)
            if known.exists
            else known.create(self._changes_made, 0, properties)
        )
        self.table.merge([made])
        return BucketClaimReply("n1", made, True)

    async def delete(self, name: str, **options: Any) -> BucketClaimReply:  # type: ignore[override]
        self._changes_made += 1
        known = self.table.get(name)
        if not known.exists:
            raise NoSuchBucket(name)
        self.table.merge([known.delete(self._changes_made)])
        return BucketClaimReply("n1", self.table.get(name), False)


@cache
def all_routes() -> ApiRoutes:
    """Return an app with each route and its description, whose handlers answer 200."""
    app = ApiRoutes()
    for api in APIS:
        for rule in api.app.url_map.iter_rules():  # type: ignore[attr-defined]
            methods = sorted(set(rule.methods or ()) - {"HEAD"})
            described = wraps(api.app.endpoints[rule.endpoint])(
                lambda *_, **__: HttpResponse(200, [])
            )
            app.route(rule.rule, methods=methods, endpoint=f"{rule.rule} {methods}")(described)
    return app


class Node:
    """A node whose handlers all answer 200, behind real access control."""

    def __init__(self, address: str = "127.0.0.1") -> None:
        """Clients come from `address`."""
        self._address = address
        self.clock = Clock()
        self.clock.advance(1_800_000_000)
        self.table = open_table()
        self.buckets = LocalBuckets(self.table)
        self.random = 0
        sealing = SealingKeyring(self.buckets, (), self._random_bytes)
        self.keys = AccessKeyManager(self.buckets, sealing, self._random_bytes)
        tokens = "the admin's token", "the metrics's token"
        credentials = Credentials(self.keys, self.clock.seconds, *tokens)
        self.gate = AccessGate(
            credentials,
            self.table,
            Alone(),  # type: ignore[arg-type]
            limits=KeyLimits(credentials, 0.5),
            coordinator=NoFiles(),  # type: ignore[arg-type]
            proxy_problems=ProxyProblemSource("n1"),
        )
        for name in ("b", "else"):
            self.run(self.buckets.create_or_update(name, BucketProperties(), change=False))
        self.held = self._make_keys()
        self.client = self.serve(self.gate)

    def serve(self, gate: Any) -> Client:
        """Return a client of a port with this gate."""
        return self.connect(
            site(
                all_routes(),
                reactor=self.clock,
                wall_clock=self.clock.seconds,
                body_limit=1000,
                gate=gate,
            )
        )

    def connect(self, server: Site) -> Client:
        """Return a new connection to a server."""
        return Client(server, self._address)

    def _random_bytes(self, count: int) -> bytes:
        self.random += 1
        return bytes([self.random]) * count

    def forget(self, name: str) -> Bucket:
        self.table.engine.tables["buckets"].set(name.encode(), None)
        return self.table.states.pop(name)

    def run(self, work: Any) -> Any:
        try:
            while True:
                work.send(None)
        except StopIteration as done:
            return done.value

    def allow(self, key: NewKey, right: RightName, bucket: str = "b", prefix: str = "") -> None:
        place = self.table.get(bucket).bucket_id
        self.run(self.keys.allow(Right(place, key.id, right, prefix)))

    def _make_keys(self) -> dict[str, NewKey]:
        held = {}
        for name in ("read", "write", "owner", "other", "maker", "expired", "revoked"):
            ends = 1 if name == "expired" else None
            held[name] = self.run(self.keys.make(name, ends, create_buckets=name == "maker"))
        for name in ("read", "write", "owner"):
            self.allow(held[name], name)  # type: ignore[arg-type]
        self.allow(held["other"], "owner", "else")
        for name in ("expired", "revoked"):
            self.allow(held[name], "owner")
        self.run(self.keys.revoke(held["revoked"].id))
        return held

    def ask(self, client: str, method: str, path: str) -> int:
        headers = {}
        if client in self.held:
            key = self.held[client]
            headers["Authorization"] = f"Bearer {key.id}.{key.secret}"
        elif client != "nobody":
            headers["Authorization"] = f"Bearer the {client}'s token"
        body = None if method in ("GET", "HEAD") else b""
        return self.client.ask(method, path, body, headers=headers).status


def routes() -> set[str]:
    return {
        f"{method} {rule.rule}"
        for api in APIS
        for rule in api.app.url_map.iter_rules()  # type: ignore[attr-defined]
        for method in rule.methods or ()
        if method != "HEAD"
    }


def test_access_table_covers_every_route() -> None:
    assert routes() == ROWS.keys() | IN_HANDLERS


@pytest.fixture(scope="module")
def node() -> Node:
    return Node()


@pytest.mark.parametrize("row", sorted(ROWS))
def test_a_route_serves_only_clients_with_the_grant(node: Node, row: str) -> None:
    method, _, route = row.partition(" ")
    path = route.replace("<bucket>", "b").replace("<rest:key>", "k").replace("<rest:file>", "f")
    path = path.replace("<issuer>", "idp").replace("<rule_id>", "r").replace("<file_id>", "00")
    path = path.replace("<task>", "scrub").replace("<key_id>", "DK1")
    path = path.replace("<mirror_id>", "m").replace("<name>", "backup")
    served = {client for client in CLIENTS if node.ask(client, method, path) == 200}
    # An expired or a revoked key is refused also where a client without any key is served, but for
    # routes that ask for nothing.
    assert served == ROWS[row]


def test_a_public_bucket_can_be_read_by_anybody() -> None:
    node = Node()
    for public, listed in (("read", 403), ("list", 200)):
        properties = BucketProperties(public=public)  # type: ignore[arg-type]
        node.run(node.buckets.create_or_update("b", properties, change=True))
        assert node.ask("nobody", "GET", "/v1/buckets/b/objects/k") == 200
        for end in ("", "/", "/?prefix=k"):
            assert node.ask("nobody", "GET", f"/v1/buckets/b/objects{end}") == listed
        assert node.ask("nobody", "PUT", "/v1/buckets/b/objects/k") == 403
        assert node.ask("revoked", "GET", "/v1/buckets/b/objects/k") == 403


def test_prefix_grant_covers_only_matching_keys() -> None:
    node = Node()
    key = node.run(node.keys.make("album", None, create_buckets=False))
    node.held["album"] = key
    node.allow(key, "read", prefix="2026/")
    assert node.ask("album", "GET", "/v1/buckets/b/objects/2026/a.jpg") == 200
    assert node.ask("album", "GET", "/v1/buckets/b/objects/2025/a.jpg") == 403
    for path in ("/v1/buckets/b/objects", "/v1/buckets/b/objects/"):
        assert node.ask("album", "GET", f"{path}?prefix=2026/") == 200
        assert node.ask("album", "GET", path) == 403


def test_sending_a_file_before_its_bucket_requires_write_permission() -> None:
    """Others could fill the disk with files that are refused in the end."""
    node, found = Node(), set()

    def check(request: Request, arguments: Any) -> Any:
        checked = node.gate.check(request, arguments)
        if permissions_of(request).can_write_any_bucket():
            found.add(client)
        return checked

    node.client = node.serve(SimpleNamespace(check=check))
    for client in CLIENTS:
        node.ask(client, "POST", "/create/file/")
    assert found == {"write", "owner", "other"}
    found.clear()
    node.run(node.buckets.delete("else"))
    client = "other"  # This key had rights in that bucket only.
    node.ask(client, "POST", "/create/file/")
    assert not found


def test_rejection_names_the_required_credential() -> None:
    node = Node()
    for path, text in (
        ("/v1/buckets", "You need an access key to do this."),
        ("/v1/keys", "You need the admin token to do this."),
        (
            "/metrics",
            "You need the metrics token, the admin token or a key with `--observe` to read the "
            "metrics.",
        ),
    ):
        assert node.client.ask("GET", path).json()["detail"] == text


def test_browser_gets_a_password_prompt_on_interactive_routes() -> None:
    node = Node()
    refused = node.client.ask("GET", "/file/b/k")
    assert (refused.status, refused.headers["www-authenticate"][:5]) == (401, "Basic")
    key = node.held["read"]
    given = base64.b64encode(f"{key.id}:{key.secret}".encode()).decode()
    assert (
        node.client.ask("GET", "/file/b/k", headers={"Authorization": f"Basic {given}"}).status
        == 200
    )
    wrong = base64.b64encode(f"{key.id}:x".encode()).decode()
    assert (
        node.client.ask("GET", "/file/b/k", headers={"Authorization": f"Basic {wrong}"}).status
        == 401
    )


def test_a_request_has_at_most_64_parameters() -> None:
    """Each would cost time for the signature, and again for each condition of a policy."""
    node = Node()
    for count, status in ((64, 403), (65, 400)):
        path = f"/v1/buckets?{'&'.join(['a'] * count)}"
        assert node.ask("nobody", "GET", path) == status


def test_a_bucket_made_again_gives_no_old_permissions() -> None:
    node = Node()
    node.run(node.buckets.delete("b"))
    node.run(node.buckets.create_or_update("b", BucketProperties(), change=False))
    assert node.ask("owner", "GET", "/v1/buckets/b/objects/k") == 403


def test_bucket_unknown_to_this_node_leaks_nothing() -> None:
    node = Node()
    known = node.forget("b")
    node.buckets.elsewhere = {"b": known}
    assert node.ask("other", "GET", "/v1/buckets/b/objects/k") == 403
    node.forget("b")
    assert node.ask("read", "GET", "/v1/buckets/b/objects/k") == 200
    assert node.ask("other", "GET", "/v1/buckets/nowhere/objects/k") == 200, "the handler says 404"


def test_a_node_that_was_down_uses_no_permissions_in_an_older_bucket() -> None:
    """It may hear of the buckets only when a handler asks for one."""
    node = Node()
    node.gate.view = Returning()  # type: ignore[assignment]
    known = node.table.states["b"]
    made_again = known.delete(known.stamp + 1).create(known.stamp + 2, 0, BucketProperties())
    node.buckets.elsewhere = {"b": made_again}
    assert node.ask("read", "GET", "/v1/buckets/b/objects/k") == 403
    node.forget("b")
    assert node.ask("other", "GET", "/v1/buckets/b/objects/k") == 403
    assert node.ask("other", "GET", "/v1/buckets/else/objects/k") == 200


def test_only_existing_keys_get_permissions() -> None:
    node = Node()
    with pytest.raises(NoSuchKey):
        node.allow(node.held["revoked"], "read")
    with pytest.raises(AccessDenied):
        node.keys.secrets_of(node.held["revoked"].id, 0.0)


def test_secret_sent_over_an_insecure_connection_is_rejected() -> None:
    """A signature is accepted from everywhere, because it does not contain the secret."""
    node = Node("192.0.2.7")
    assert node.ask("owner", "GET", "/v1/buckets/b/objects/k") == 403
    assert node.ask("admin", "GET", "/v1/cluster") == 403
    key, host, path = node.held["owner"], b"node", b"/v1/buckets/b/objects/k"
    link = presign_query(b"GET", path, host, key.id, key.secret, node.clock.seconds(), 60)
    target = f"{path.decode()}?{link.decode()}"
    assert node.client.ask("GET", target).status == 200
    node.clock.advance(61)
    assert node.client.ask("GET", target).status == 403


def test_client_can_query_its_identity_and_permissions() -> None:
    node, nothing = Node(), Any
    keys = KeysApi(node.keys, nothing, node.clock.seconds, nothing)  # type: ignore[arg-type]
    app = AccessApi(keys, "n1:9001", "demo", lambda: ["n1:8001", "n2:8001"]).app

    def ask(**headers: str) -> Any:
        return client.ask("GET", "/v1/access", headers=headers).json()

    client = Client(site(app, reactor=node.clock, wall_clock=node.clock.seconds, body_limit=1000))
    places = {"s3": "n1:9001", "cluster": "demo", "nodes": ["n1:8001", "n2:8001"]}
    assert ask() == {"access": "open", "client": "everybody", "key": None, **places}
    limited = site(
        app,
        reactor=node.clock,
        wall_clock=node.clock.seconds,
        body_limit=1000,
        gate=node.gate,
    )
    client = Client(limited, "127.0.0.1")
    nothing_more: dict[str, Any] = {"s3": None, "cluster": None, "nodes": []}
    assert ask() == {"access": "keys", "client": "nobody", "key": None, **nothing_more}
    assert ask(Authorization="Bearer the admin's token")["client"] == "admin"
    key = node.held["read"]
    told = ask(Authorization=f"Bearer {key.id}.{key.secret}")["key"]
    assert (told["id"], told["name"], told["create_buckets"]) == (key.id, "read", False)
    assert told["rights"] == [{"bucket": "b", "right": "read", "prefix": None}]
    assert ask(Authorization=f"Bearer {key.id}.wrong")["code"] == "wrong_secret"
