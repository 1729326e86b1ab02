"""A cluster with access keys, and requests for each of its routes."""

import base64
import hashlib
import json
import re
from importlib import import_module
from pkgutil import walk_packages
from typing import Any

import dynamo.features
from dynamo.features.access.rules.signature_v2 import sign_v2
from dynamo.features.s3.operations import Operations, S3Operation
from dynamo.features.webhooks.s3_operations import NotificationOperations
from tests.features.access.policies import allow, document
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.routes import find_apis
from tests.support.s3 import ADMIN, WITH_KEYS, Answer, S3Cluster, request_of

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


def signed_form(
    key_id: str,
    key: str,
    secret: str = SECRET,
    token: str = "",
    *,
    bucket: str = "box",
    content: str = "x",
) -> bytes:
    fields = {"key": key, **({"x-amz-security-token": token} if token else {})}
    conditions = [{"bucket": bucket}, *({name: value} for name, value in fields.items())]
    terms = {"expiration": "2999-01-01T00:00:00Z", "conditions": conditions}
    text = base64.b64encode(json.dumps(terms).encode())
    signature = sign_v2(secret, text).decode()
    return form(
        **fields, AWSAccessKeyId=key_id, policy=text.decode(), signature=signature, file=content
    )


def xml(path: str, text: str = "") -> bytes:
    for name in reversed(path.split("/")):
        text = f"<{name}>{text}</{name}>"
    return text.encode()


def batch(*keys: str) -> bytes:
    return f"<Delete>{''.join(f'<Object><Key>{k}</Key></Object>' for k in keys)}</Delete>".encode()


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
    "DELETE /v1/buckets/box/objects": {"keys": ["open"]},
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


def open_bucket(store: Store) -> None:
    """Make the bucket public, and give it a policy that allows everything."""
    public = document(allow("*", "box", "box/*", Principal="*"))
    assert store.call(ROOT, "PUT /box?policy", public).status == 204
    assert store.call(ROOT, "PATCH /v1/buckets/box", {"public": "list"}).status == 200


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
