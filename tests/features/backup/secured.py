"""A cluster with access keys and a bootstrap key, for the tests of restored permissions."""

import json
from contextlib import contextmanager
from unittest.mock import patch

from msgspec.structs import replace

from dynamo.features.backup.catalog import CatalogService
from dynamo.kernel.model.formats.entries import BOOTSTRAP_PREFIX
from tests.features.backup.conftest import Operator
from tests.support.s3 import ADMIN, WITH_KEYS
from tests.support.sites import Site
from tests.support.varied_store import VariedStore

SECRET = "first-secret"
BLOCK = (
    b"<PublicAccessBlockConfiguration><IgnorePublicAcls>true</IgnorePublicAcls>"
    b"</PublicAccessBlockConfiguration>"
)


def statement(effect, resource, key=None):
    found = {"Effect": effect, "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{resource}"}
    return found if key is None else {**found, "Principal": {"AWS": key}}


@contextmanager
def catalogs_of_release_0_4():
    read = CatalogService.read

    async def read_without_revocations(self, wanted):
        catalog = await read(self)
        entries = tuple(e for e in catalog.entries if not e.name.startswith(BOOTSTRAP_PREFIX))
        return replace(catalog, permissions=None, entries=entries)

    with patch.object(CatalogService, "read", read_without_revocations):
        yield


class Secured(Operator):
    """The bootstrap key is "root". The key "owner" creates the buckets."""

    def __init__(self, former=None, secret=SECRET, size=1):
        self.number = former.number + 1 if former else 1
        bootstrap = {"key_id": "root", "key_secret": secret}
        super().__init__(
            Site(former and former.s3, self.number, size, **WITH_KEYS, bootstrap=bootstrap)
        )
        self.s3.cluster.pass_time(0.5)
        self.store = VariedStore(self.send, ADMIN)
        self.store.tokens["owner"] = f"owner.{SECRET}"
        if former is None:
            self.make_key("owner")

    def admin(self, *request):
        return self.store.do("admin", *request)

    def owner(self, *request):
        return self.store.do("owner", *request)

    def make_key(self, key, secret=SECRET):
        body = {"name": key, "id": key, "secret": secret, "create_buckets": True, "reuse_id": True}
        self.admin("POST", "/v1/keys", body)

    def rotate(self, key, secret):
        self.admin("POST", f"/v1/keys/{key}/rotate", {"secret": secret})

    def make_bucket(self, name):
        self.owner("PUT", f"/{name}")
        self.owner("PUT", f"/{name}/private", b"x")
        self.owner("PUT", f"/{name}/shared", b"x", {"x-amz-acl": "public-read"})

    def set_grant(self, bucket, key, is_granted=True):
        path = f"/v1/keys/{key}/rights" if bucket == "*" else f"/v1/buckets/{bucket}/keys/{key}"
        self.admin(*(("PUT", path, {"right": "read"}) if is_granted else ("DELETE", path)))

    def set_public(self, bucket, is_public=True):
        wanted = {
            "conflicts": "latest",
            "quorum": "strict",
            "public": "read" if is_public else None,
        }
        self.admin("PATCH", f"/v1/buckets/{bucket}", wanted)

    def set_policy(self, path, *statements):
        send = self.admin if path.startswith("/v1") else self.owner
        policy = {"Version": "2012-10-17", "Statement": statements}
        send(*(("PUT", path, policy) if statements else ("DELETE", path)))

    def can_read(self, path, key="", secret=SECRET):
        headers = {"Authorization": f"Bearer {key}.{secret}"} if key else {}
        return self.send("GET", f"/{path}", b"", headers).status == 200

    def snapshot(self):
        """Make a backup in "dir", and return its time."""
        return json.loads(self.run("make dir --new-cluster --json").stdout)["time"]
