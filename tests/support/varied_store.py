"""Fills a cluster with all kinds of buckets, files and rights, and asks what each key sees."""

import base64
import hashlib
import json
from collections.abc import Callable, Mapping
from random import Random
from typing import Any
from urllib.parse import quote

from tests.support.s3 import Answer, customer_key

Send = Callable[[str, str, bytes, dict[str, str]], Answer]
"""Sends a method, a path, a body and headers: to the S3 port unless the path begins with /v1."""

USERS = ("main", "alt", "third")
S3_BUCKETS = ("history", "locked", "sealed", "site")
CARTS = "/v1/buckets/My_Carts%20%C3%A4"
ODD_NAMES = ("a b+c%20", "../up", "a//b", "/lead", "end/", "line\nbreak", "ä€😀", "x" * 1024, "<&>")
SETTINGS = (
    "object-lock",
    "policy",
    "acl",
    "versioning",
    "encryption",
    "website",
    "cors",
    "lifecycle",
)

_LOCAL_HEADERS = ("date", "x-amz-request-id", "x-amz-id-2", "connection")
SETTING_XML = {
    "versioning": "<VersioningConfiguration><Status>{}</Status></VersioningConfiguration>",
    "tagging": "<Tagging><TagSet><Tag><Key>k</Key><Value>{}</Value></Tag></TagSet></Tagging>",
    "legal-hold": "<LegalHold><Status>{}</Status></LegalHold>",
    "encryption": "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>"
    "<SSEAlgorithm>{}</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>"
    "</ServerSideEncryptionConfiguration>",
    "website": "<WebsiteConfiguration><IndexDocument><Suffix>{}</Suffix></IndexDocument>"
    "</WebsiteConfiguration>",
    "cors": "<CORSConfiguration><CORSRule><AllowedOrigin>{}</AllowedOrigin>"
    "<AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>",
    "lifecycle": "<LifecycleConfiguration><Rule><ID>r</ID><Filter><Prefix>{}</Prefix></Filter>"
    "<Status>Enabled</Status><Expiration><Days>400</Days></Expiration></Rule>"
    "</LifecycleConfiguration>",
}


class VariedStore:
    """Three users and an operator. Give `send` another cluster to ask that with the same keys."""

    def __init__(self, send: Send, admin_token: str) -> None:
        self.send, self.tokens, self.ids = send, {"admin": admin_token}, dict[str, str]()

    def ask(
        self, user: str, method: str, path: str, body: Any = b"", headers: Mapping[str, str] = {}
    ) -> Answer:
        """Send a request of a user, or with "" one without a key. A dict is sent as JSON."""
        fields = dict(headers)
        if isinstance(body, dict):
            body, fields["Content-Type"] = json.dumps(body).encode(), "application/json"
        if user:
            fields["Authorization"] = f"Bearer {self.tokens[user]}"
        return self.send(method, path, body, fields)

    def do(self, user: str, method: str, path: str, *more: Any) -> Answer:
        """Send a request that has to succeed."""
        answer = self.ask(user, method, path, *more)
        assert answer.status < 300, (method, path, answer)
        return answer

    def configure(self, path: str, what: str, value: str, user: str = "main") -> None:
        body = SETTING_XML[what].format(value).encode()
        digest = base64.b64encode(hashlib.md5(body).digest()).decode()
        self.do(user, "PUT", f"{path}?{what}", body, {"Content-MD5": digest})

    def fill(self, part_bytes: int = 0) -> None:
        """Make all. With `part_bytes`, the files that come in parts have a first one so large."""
        for user in USERS:
            wanted = {"name": user, "create_buckets": user != "third"}
            if user == "third":
                wanted |= {"id": "third-user", "secret": "chosen-by-its-owner"}
            key = json.loads(self.do("admin", "POST", "/v1/keys", wanted).body)
            self.ids[user], self.tokens[user] = key["id"], f"{key['id']}.{key['secret']}"
        self._fill_history()
        self._fill_locked()
        self._fill_sealed(part_bytes)
        self._fill_site()
        self._fill_carts()

    def _fill_history(self) -> None:
        self.do("main", "PUT", "/history")
        self.do("main", "PUT", "/history/old", b"before versioning")
        self.configure("/history", "versioning", "Enabled")
        for name in ("old", "old", "gone", "pruned", "pruned", *ODD_NAMES):
            last = self.do("main", "PUT", f"/history/{quote(name, safe='')}", name.encode())
            if name == "pruned":
                pruned = last.headers["x-amz-version-id"]
        self.do("main", "DELETE", "/history/gone")
        self.do("main", "DELETE", f"/history/pruned?versionId={pruned}")
        self.do("main", "PUT", "/history/if", b"first", {"If-None-Match": "*"})
        told = {"Content-Type": "text/x", "x-amz-meta-a": "b", "Cache-Control": "no-cache"}
        self.do("main", "PUT", "/history/shared/large", Random(1).randbytes(70_000), told)
        self.do("main", "PUT", "/history/shared/empty")
        self.configure("/history/old", "tagging", "v")
        self.configure("/history", "lifecycle", "tmp/")
        right = f"/v1/buckets/history/keys/{self.ids['third']}"
        self.do("admin", "PUT", right, {"right": "read", "prefix": "shared/"})

    def _fill_locked(self) -> None:
        self.do("main", "PUT", "/locked", b"", {"x-amz-bucket-object-lock-enabled": "true"})
        lock = {
            "x-amz-object-lock-mode": "COMPLIANCE",
            "x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00Z",
            "Content-MD5": base64.b64encode(hashlib.md5(b"kept").digest()).decode(),
        }
        self.do("main", "PUT", "/locked/kept", b"kept", lock)
        self.do("main", "PUT", "/locked/held", b"held")
        self.configure("/locked/held", "legal-hold", "ON")

    def _fill_sealed(self, part_bytes: int) -> None:
        self.do("alt", "PUT", "/sealed")
        self.do("alt", "PUT", "/sealed/plain", b"from before")
        self.configure("/sealed", "encryption", "AES256", "alt")
        for name, headers in (("cluster", {}), ("customer", customer_key(1))):
            self.do("alt", "PUT", f"/sealed/{name}", b"a secret text", headers)
            self.do("alt", "PUT", f"/sealed/{name}-large", Random(2).randbytes(70_000), headers)
            path = f"/sealed/{name}-parts"
            upload = self.do("alt", "POST", f"{path}?uploads", b"", headers).text("UploadId")
            listed = ""
            for number, size in enumerate(filter(None, (part_bytes, 100)), 1):
                part = f"{path}?partNumber={number}&uploadId={upload}"
                etag = self.do("alt", "PUT", part, Random(3).randbytes(size), headers).headers[
                    "etag"
                ]
                listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
            body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
            self.do("alt", "POST", f"{path}?uploadId={upload}", body, headers)

    def _fill_site(self) -> None:
        self.do("main", "PUT", "/site")
        for name in ("open/index.html", "private"):
            self.do("main", "PUT", f"/site/{name}", name.encode())
        allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
        policy = {"Statement": [{**allow, "Resource": "arn:aws:s3:::site/open/*"}]}
        self.do("main", "PUT", "/site?policy", {"Version": "2012-10-17", **policy})
        self.configure("/site", "cors", "https://example.com")
        self.configure("/site", "website", "index.html")
        in_all = {"right": "read", "prefix": "priv", "raw_prefix": True}
        self.do("admin", "PUT", f"/v1/keys/{self.ids['third']}/rights", in_all)

    def _fill_carts(self) -> None:
        self.do("alt", "PUT", CARTS, {"public": "read", "max_bytes": 10**9})
        self.do("alt", "PUT", f"{CARTS}/objects/cart", b"empty")
        first = self.do("alt", "GET", f"{CARTS}/objects/cart")
        context = {"X-Dynamo-Context": first.headers["x-dynamo-context"]}
        for body in (b"milk", b"eggs", Random(4).randbytes(70_000)):
            self.do("alt", "PUT", f"{CARTS}/objects/cart", body, context)

    def answers(self) -> dict[tuple[str, str], object]:
        """Return the answer to each question of each user."""
        paths: list[tuple[str, dict[str, str]]] = [("/", {})]
        for bucket in S3_BUCKETS:
            paths += [(f"/{bucket}?{what}", {}) for what in (*SETTINGS, "versions", "list-type=2")]
            owner = "alt" if bucket == "sealed" else "main"
            listed = self.do(owner, "GET", f"/{bucket}?versions&encoding-type=url").xml
            for each in (e for e in listed if e.tag in ("Version", "DeleteMarker")):
                key = each.findtext("Key").replace("+", "%20").replace("/", "%2F")
                headers = customer_key(1) if key.startswith("customer") else {}
                path = f"/{bucket}/{key}?versionId={each.findtext('VersionId')}"
                paths += [(f"/{bucket}/{key}", headers), (path, headers)]
                more = {"locked": ("retention", "legal-hold"), "sealed": ("partNumber=1",)}
                paths += [(f"{path}&{what}", headers) for what in more.get(bucket, ())]
        paths += [("/history/old?tagging", {}), ("/history/old?acl", {}), ("/sealed/customer?", {})]
        paths += [("/v1/buckets/history/versions/old", {})]
        found: dict[tuple[str, str], object] = {}
        for user in (*USERS, ""):
            for path, headers in paths:
                found[user, path] = _shown(self.ask(user, "GET", path, b"", headers))
            found[user, CARTS] = self._siblings(user)
        return found

    def _siblings(self, user: str) -> list[object]:
        """Return the siblings without their ids, which name nodes."""
        listed = self.ask(user, "GET", f"{CARTS}/objects/cart")
        assert listed.status == 409, listed
        return [
            (
                self.do(user, "GET", f"{CARTS}/objects/cart?version={quote(each['id'])}").body,
                {
                    name: value
                    for name, value in each.items()
                    if name not in ("id", "node", "clock")
                },
            )
            for each in json.loads(listed.body)["versions"]
        ]


def _shown(answer: Answer) -> object:
    if answer.status >= 400:
        return answer.status, answer.code if answer.body.startswith(b"<") else ""
    headers = {n: v for n, v in answer.headers.items() if n not in _LOCAL_HEADERS}
    return answer.status, headers, answer.body
