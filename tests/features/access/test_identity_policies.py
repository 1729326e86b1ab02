"""Identity policies on all routes of a real node."""

from __future__ import annotations

import base64
import hashlib
import io
import json
import re
from importlib import import_module
from pkgutil import walk_packages
from typing import Any
from zipfile import ZipFile

import msgspec
import pytest

import dynamo.features
from dynamo.features.access.rules.entries import KeyPolicy, StoredKey, decode_key, encode_key
from dynamo.features.access.rules.identity_policy import evaluate_key_policy
from dynamo.features.access.rules.signature_v2 import sign_v2
from dynamo.features.access.rules.statements import PolicyRequest
from dynamo.features.s3.operations import Operations, S3Operation
from dynamo.features.webhooks.s3_operations import NotificationOperations
from tests.features.access.policies import allow, deny, document
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.routes import find_apis
from tests.support.s3 import ADMIN, WITH_KEYS, Answer, S3Cluster, request_of
from tests.support.signing import Signer

SECRET = "a-long-secret"
ROOT, APP, NOBODY = f"root.{SECRET}", f"app.{SECRET}", ""
FROM_HERE = {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}


class Store(S3Cluster):
    """A cluster with the key `app`, and the bucket `box` of the key `root`."""

    def __init__(self, size: int = 1) -> None:
        super().__init__(size, **WITH_KEYS)
        self.make_key("root", id="root", secret=SECRET)
        self.make_key("app", id="app", secret=SECRET, create_buckets=False)
        for path in ("/box", "/box/open", "/box/secret/a"):
            assert self.call(ROOT, f"PUT {path}").status == 200

    def call(self, token: str, line: str, body: Any = b"", port: int = 0, **more: str) -> Answer:
        port = port or (API_PORT if " /v1/" in line else S3_PORT)
        return self.send(request(token, line, body, **more), port=port)

    def set_policy(self, *statements: Any, key: str = "app") -> None:
        answer = self.call(ADMIN, f"PUT /v1/keys/{key}/policy", document(*statements))
        assert answer.status == 204, answer

    def import_policy(self, *statements: Any) -> None:
        policies = {"p": json.dumps(document(*statements))}
        sent = {"secret": SECRET, "user": "ann", "policies": policies}
        assert self.call(ADMIN, "PUT /v1/keys/app/import", sent).status == 200

    def check(self, action: str, key: str, **more: Any) -> Any:
        asked = {"action": action, "bucket": "box", "key": key, **more}
        return json.loads(self.call(ADMIN, "POST /v1/keys/app/check", asked).body)


def request(token: str, line: str, body: Any = b"", **more: str) -> bytes:
    headers = {name.replace("_", "-"): value for name, value in more.items()}
    if token:
        headers["Authorization"] = f"Bearer {token}"
    if isinstance(body, dict):
        body, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
    elif body.startswith(b"--b"):
        headers["Content-Type"] = "multipart/form-data; boundary=b"
    elif body:
        headers["Content-MD5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
    method, path = line.split()
    return request_of(method, path, body, headers)


def form(**fields: str) -> bytes:
    text = ""
    for name, value in fields.items():
        more = '; filename="open"' if name == "file" else ""
        text += f'--b\r\nContent-Disposition: form-data; name="{name}"{more}\r\n\r\n{value}\r\n'
    return f"{text}--b--\r\n".encode()


def signed_form(key_id: str, key: str, secret: str = SECRET, token: str = "") -> bytes:
    fields = {"key": key, **({"x-amz-security-token": token} if token else {})}
    conditions = [{"bucket": "box"}, *({name: value} for name, value in fields.items())]
    terms = {"expiration": "2999-01-01T00:00:00Z", "conditions": conditions}
    text = base64.b64encode(json.dumps(terms).encode())
    signature = sign_v2(secret, text).decode()
    return form(
        **fields, AWSAccessKeyId=key_id, policy=text.decode(), signature=signature, file="x"
    )


def xml(path: str, text: str = "") -> bytes:
    for name in reversed(path.split("/")):
        text = f"<{name}>{text}</{name}>"
    return text.encode()


def batch(*keys: str) -> bytes:
    return f"<Delete>{''.join(f'<Object><Key>{k}</Key></Object>' for k in keys)}</Delete>".encode()


@pytest.fixture
def store() -> Store:
    return Store()


def api_requests() -> list[str]:
    names = {"<bucket>": "box", "<rest:key>": "open"}
    return [
        f"{method} {re.sub('<.*?>', lambda found: names.get(found[0], 'root'), rule.rule)}"
        for api in find_apis()
        for rule in api.app.url_map.iter_rules()
        for method in rule.methods
    ]


def s3_operations() -> list[S3Operation]:
    unused: Any = None
    found: list[S3Operation] = [*NotificationOperations(unused, unused).operations]
    for module in walk_packages(dynamo.features.__path__, "dynamo.features."):
        for each in vars(import_module(module.name)).values():
            found += each if isinstance(each, Operations) else ()
    return found


def s3_requests() -> list[str]:
    found = s3_operations()
    lines = (f"{each.method} {each.path}?{each.sub_resources}".rstrip("?") for each in found)
    return [
        line.replace("/bucket", "/box")
        .replace("/key", "/open")
        .replace("partNumber", "partNumber=1")
        .replace("uploadId", f"uploadId={'0' * 32}")
        for line in lines
    ]


UNPROTECTED = re.compile(
    r"(GET|HEAD) /(|console.*|openapi.json|v1|v1/(access|limits)|healthz|readyz)|\w+ /v1/sign-in.*"
)
BODIES = {
    "POST /v1/links": {"bucket": "box", "key": "open"},
    "POST /v1/buckets/box/restore": {"key": "open"},
    "POST /create/bucket/": form(name="new"),
    "POST /delete/bucket/": form(name="box"),
    "POST /create/file/": form(bucket="box", name="open", file="x"),
    "POST /update/file/": form(bucket="box", name="open", file="x"),
    "POST /delete/file/": form(bucket="box", name="open"),
    "POST /read/file/": form(bucket="box", name="open"),
    "POST /box": signed_form("root", "open"),
    "POST /box?delete": batch("open"),
    "PUT /box/open?tagging": xml("Tagging/TagSet"),
    "PUT /box/open?retention": xml("Retention"),
    "PUT /box/open?legal-hold": xml("LegalHold/Status", "ON"),
    "PUT /box?tagging": xml("Tagging/TagSet"),
    "PUT /box?versioning": xml("VersioningConfiguration/Status", "Enabled"),
    "PUT /box?object-lock": xml("ObjectLockConfiguration/ObjectLockEnabled", "Enabled"),
    "PUT /box?publicAccessBlock": xml("PublicAccessBlockConfiguration/BlockPublicAcls", "true"),
    "PUT /box?ownershipControls": xml("OwnershipControls/Rule/ObjectOwnership", "ObjectWriter"),
    "PUT /box?cors": xml(
        "CORSConfiguration/CORSRule",
        "<AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>",
    ),
    "PUT /box?encryption": xml(
        "ServerSideEncryptionConfiguration/Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm",
        "AES256",
    ),
}
"""Valid bodies for the routes that read theirs before they decide."""


@pytest.mark.long
@pytest.mark.parametrize("condition", [{}, FROM_HERE], ids=["at the gate", "by each route"])
def test_a_key_that_is_denied_everything_is_rejected_by_every_route(
    store: Store, condition: Any
) -> None:
    open_bucket(store)
    store.set_policy(deny("*", "*", Condition=condition), key="root")
    assert_all_routes_reject(store, ROOT)


def open_bucket(store: Store) -> None:
    """Make the bucket public, and give it a policy that allows everything."""
    public = document(allow("*", "box", "box/*", Principal="*"))
    assert store.call(ROOT, "PUT /box?policy", public).status == 204
    assert store.call(ROOT, "PUT /v1/buckets/box", {"public": "list"}).status == 200


def assert_all_routes_reject(store: Store, token: str) -> None:
    key_id, *secrets = token.split(".")
    bodies = BODIES | {"POST /box": signed_form(key_id, "open", *secrets)}
    asked = [(line, API_PORT) for line in api_requests() if not UNPROTECTED.fullmatch(line)]
    asked += [(line, S3_PORT) for line in s3_requests()]
    assert len(asked) > 200
    served = {}
    for line, port in asked:
        more = {"x_amz_object_attributes": "ETag"} if line.endswith("?attributes") else {}
        answer = store.call(token, line, bodies.get(line, b""), port, **more)
        if answer.status != 403 and b"<Code>AccessDenied" not in answer.body:
            served[line] = answer.status, answer.body
    assert not served, "\n".join(map(str, served.items()))


@pytest.mark.parametrize("install", [Store.set_policy, Store.import_policy])
def test_a_deny_on_a_prefix_holds_on_indirect_routes(store: Store, install: Any) -> None:
    install(store, allow("*", "*"), deny("*", "box/secret/*"))
    signer, now = Signer("app", SECRET, "localhost"), store.cluster.wall_ms() / 1000
    for key, is_refused in (("open", False), ("secret/a", True)):
        for answer in (
            store.call(APP, f"GET /file/box/{key}", port=API_PORT),
            store.call(APP, "PUT /box/copy", x_amz_copy_source=f"/box/{key}"),
            store.call(APP, "POST /v1/links", {"bucket": "box", "key": key}),
            store.call(NOBODY, f"GET {signer.link('GET', f'/box/{key}', now)}"),
            store.call(NOBODY, "POST /box", signed_form("app", key)),
            store.call(APP, "POST /update/file/", form(file="x", bucket="box", name=key), API_PORT),
        ):
            assert answer.status in ((403,) if is_refused else (200, 204)), answer
    names = ZipFile(io.BytesIO(store.call(APP, "GET /v1/buckets/box/zip").body)).namelist()
    assert any("open" in name for name in names)
    assert not any("secret" in name for name in names)
    deleted = store.call(APP, "POST /box?delete", batch("open", "secret/a"))
    assert (deleted.texts("Deleted/Key"), deleted.texts("Error/Key")) == (["open"], ["secret/a"])
    assert store.call(APP, "DELETE /v1/buckets/box").status == 403
    assert store.call(APP, "POST /delete/bucket/", form(name="box"), API_PORT).status == 403
    install(store, allow("*", "*"))
    assert store.call(APP, "DELETE /v1/buckets/box").status == 204


def test_a_policy_does_not_let_a_key_manage_keys_or_grants(store: Store) -> None:
    store.set_policy(allow("*", "*"))
    for line in api_requests():
        if "/keys" in line:
            assert store.call(APP, line).status == 403, line


def test_creating_a_bucket_by_a_policy_gives_no_other_permission(store: Store) -> None:
    store.set_policy(allow("CreateBucket", "new*", "box"))
    assert store.call(APP, "PUT /other").status == 403
    assert store.call(APP, "PUT /new1", x_amz_acl="public-read-write").status == 403
    assert store.call(APP, "PUT /v1/buckets/new1", {"public": "list"}).status == 403
    assert store.call(APP, "PUT /new1").status == 200
    assert store.call(APP, "PUT /v1/buckets/new2").status == 201
    assert store.call(APP, "POST /create/bucket/", form(name="new3"), API_PORT).status == 200
    assert [store.call(APP, f"PUT /new{n}/a").status for n in (1, 2, 3)] == [403] * 3
    assert store.call(APP, "PUT /box").code == "BucketAlreadyOwnedByYou"


def test_a_key_lists_the_buckets_that_its_policy_lets_it_use(store: Store) -> None:
    store.call(ROOT, "PUT /other")
    store.set_policy(allow("PutObject", "box/${aws:username}/*"))
    assert store.call(APP, "GET /").texts("Buckets/Bucket/Name") == ["box"]
    assert store.call(APP, "GET /v1/buckets/other").status == 403
    assert store.call(APP, "GET /v1/buckets/box/changes").status == 403
    assert store.call(APP, "PUT /box/app/a").status == 200
    assert store.call(ROOT, "GET /box/app/a").status == 200, "the bucket owner owns the upload"


def test_an_acl_header_of_an_imported_key_publishes_nothing(store: Store) -> None:
    for actions in ("PutObject", "*"):
        store.import_policy(allow(actions, "*"))
        assert store.call(APP, "PUT /box/a", x_amz_acl="public-read").status == 200
        assert [store.call(who, "GET /box/a").status for who in (NOBODY, ROOT)] == [403, 200]


@pytest.mark.parametrize(("effect", "status"), [(allow, 200), (deny, 403)])
def test_an_imported_key_gets_only_the_bucket_statements_that_name_it(store, effect, status):
    store.import_policy(allow("GetObject", "other/*"))
    public = allow("GetObject", "box/*", Principal="*")
    named = effect("GetObject", "box/secret/*", Principal={"AWS": "app"})
    assert store.call(ROOT, "PUT /box?policy", document(public, named)).status == 204
    assert store.call(APP, "GET /box/secret/a").status == status
    assert [store.call(who, "GET /box/open").status for who in (NOBODY, APP)] == [200, 403]


def test_a_check_names_the_deciding_statement(store: Store) -> None:
    store.import_policy(allow("*", "*"), deny("Get*", "box/*", Sid="Local", Condition=FROM_HERE))
    assert store.check("read", "open") == {
        "allowed": True,
        "reason": "statement 1 of policy 'p'",
        "missing_context": ["aws:sourceip"],
    }
    found = store.check("s3:GetObject", "open", context={"aws:SourceIp": "127.0.0.1"})
    assert (found["allowed"], found["reason"]) == (False, "statement 2 ('Local') of policy 'p'")
    store.call(ROOT, "PUT /box?policy", document(deny("PutObject", "box/*", Principal="*")))
    assert store.check("write", "new")["reason"] == "statement 1 of the bucket policy"
    assert store.call(APP, "PUT /box/new").status == 403
    assert store.check("fly", "new")["code"] == "bad_parameter"
    store.call(ADMIN, "POST /v1/keys/app/disable")
    assert "disabled" in store.check("list", "")["reason"]
    assert store.call(APP, "GET /box").status == 403


def test_a_concurrent_rotation_and_policy_change_both_take_effect() -> None:
    store = Store(3)
    sent = {
        "n1": request(ADMIN, "POST /v1/keys/root/rotate", {"secret": "another-secret"}),
        "n2": request(ADMIN, "PUT /v1/keys/root/policy", document(deny("*", "box/secret/*"))),
    }
    answers = [store.begin_sending(each, at=node, port=API_PORT) for node, each in sent.items()]
    store.cluster.until(lambda: all(answers), "both are answered")
    assert [each[0].status for each in answers] == [200, 204]
    assert store.call("root.another-secret", "GET /box/open").status == 200
    assert store.call("root.another-secret", "GET /box/secret/a").status == 403


@pytest.mark.parametrize(
    ("statements", "is_allowed"),
    [
        ([allow("*", "box/*"), deny("*", "box/out/*", "other/*", "box")], True),
        ([allow("*", "box/in/")], False),
        ([allow("*", "box/*.jpg")], False),
        ([allow("*", "*"), deny("*", "*.jpg")], False),
        ([allow("*", "*"), deny("*", "box/in/one")], False),
        ([{"Effect": "Allow", "Action": "*", "NotResource": "arn:aws:s3:::box/in/a*"}], False),
        ([allow("*", "*", Condition={"Null": {"s3:ExistingObjectTag/a": "true"}})], False),
    ],
)
def test_a_permission_for_a_whole_prefix(statements: Any, is_allowed: bool) -> None:
    policy = KeyPolicy((("", json.dumps(document(*statements))),))
    question = PolicyRequest("app", "GetObject", "box/in/", lambda _: (), "all")
    assert (evaluate_key_policy(policy, question).verdict == "allow") == is_allowed


@pytest.mark.parametrize("restriction", [{"policy": KeyPolicy(())}, {"is_disabled": True}])
def test_earlier_releases_cannot_decode_a_restricted_key(restriction: Any) -> None:
    key = StoredKey("app", b"sealed", **restriction)
    assert decode_key(encode_key(key)) == key
    with pytest.raises(msgspec.MsgspecError):
        msgspec.msgpack.decode(encode_key(key))
    assert msgspec.msgpack.decode(encode_key(StoredKey("app", b"")))[0] == "app"
