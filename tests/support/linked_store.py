"""A node with the bucket `box`, for tests of presigned URLs and CORS under `/v1`."""

import json
from typing import Any

from tests.support.cluster import API_PORT
from tests.support.s3 import Answer
from tests.support.s3_commands import CommandedS3Cluster

OWNER = "owner.the-secret"
FILES = "/v1/buckets/box/objects"


class LinkedStore(CommandedS3Cluster):
    """`box` is private, and `public` is not. Both have the file `a`."""

    def __init__(self, access: str = "keys", **settings: Any) -> None:
        super().__init__(1, access=access, **settings)
        self.make_key("owner", id="owner", secret="the-secret")
        for bucket in ("box", "public"):
            assert self.s3("PUT", f"/{bucket}", token=OWNER).status == 200
            assert self.s3("PUT", f"/{bucket}/a", b"old", OWNER).status == 200
        assert self.rest("PATCH", "/v1/buckets/public", {"public": "list"}, OWNER).status == 200

    def request_link(self, key: str = "a", **fields: Any) -> Answer:
        return self.rest("POST", "/v1/links", {"bucket": "box", "key": key, **fields}, OWNER)

    def link(self, key: str = "a", **fields: Any) -> str:
        """Return a presigned URL, without its origin if that is the usual one."""
        answer = self.request_link(key, **fields)
        assert answer.status == 200, answer
        return str(json.loads(answer.body)["url"]).removeprefix("http://localhost")

    def visit(self, method: str, target: str, body: bytes = b"", **headers: str) -> Answer:
        """Send a request without a key. An underscore in a header stands for a hyphen."""
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        return self.ask(method, target, body, fields, port=API_PORT)

    def stored(self, key: str) -> Answer:
        return self.s3("GET", f"/box/{key}", token=OWNER)
