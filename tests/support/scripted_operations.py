"""Successful requests for the operations whose input schemathesis cannot guess.

They need a MessagePack body, a policy, a real folder, an issuer, a cluster secret or a dead node.
"""

import json
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import parse_qsl

import msgspec

from dynamo.api.model import DiskSpace
from dynamo.cli.migrate.engine.target import with_crc
from dynamo.features.backup.rules import protocol
from dynamo.features.backup.rules.manifest import Catalog, SavedBucket
from dynamo.features.migration.rules import protocol as migration
from dynamo.features.migration.rules.state import SourceIdentity
from dynamo.features.record_transfer.rules.protocol import (
    SEGMENT_BYTES,
    ContentWanted,
    ListedRecords,
    ListingWanted,
    RecordsToRestore,
    RecordsWanted,
    SegmentToStore,
    SegmentUpload,
    UploadWanted,
    frame,
)
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.merging.merge_conflicts import NO_FACTS, combine_buckets
from dynamo.kernel.model.merging.merged_settings import write_settings
from tests.support.cluster import Body
from tests.support.issuer import URL, FakeIssuer, make_token
from tests.support.s3 import ADMIN, API_PORT
from tests.support.set_aside import set_all_aside
from tests.support.sites import Site


class Send(Protocol):
    def __call__(self, method: str, path: str, body: bytes, **variables: str) -> bytes:
        """Fill in the variables of the path, check the response, and return its body."""


SECRET = "Vq3kX8tLw2ZpR7mC5hYb9NdJ4sGf6AeU"
STREAMS = ("/v1/disks/salvage",)
CONTENT = bytes(range(256)) * 400


def make_site(folder: Path) -> Site:
    """Return four nodes with a secret, and a bucket with one file."""
    site = Site(
        size=4,
        access="keys",
        tls={"required": False},
        cluster={"admin_token": ADMIN, "secret": SECRET},
        node={"data_dir": str(folder)},
    )
    headers = {"Authorization": "Bearer {id}.{secret}".format(**site.make_key("owner"))}
    site.call("PUT", "/v1/buckets/saved", status=201, **headers)
    site.ask("PUT", "/v1/buckets/saved/objects/file", CONTENT, headers, port=API_PORT)
    return site


def back_up_and_restore(send: Send) -> None:
    def post(route: str, request: msgspec.Struct, returns: Any = None, content: bytes = b"") -> Any:
        body = send("POST", f"/v1/backup/{route}", frame(request) + content)
        return body if returns is None else msgspec.msgpack.decode(body, type=returns)

    (saved,) = msgspec.msgpack.decode(send("GET", "/v1/backup/catalog", b""), type=Catalog).buckets
    source = saved.name, saved.id
    post("catalog", protocol.CatalogWanted())
    post("changes", protocol.ChangesWanted(*source))
    (record,) = post("listing", ListingWanted(*source), ListedRecords).records
    name, (version,) = (record.key, record.version_id), record.versions
    post("records", RecordsWanted(*source, [name]))
    wanted = ContentWanted(*source, *name, version.stamp, version.etag, 0, version.size)
    assert post("content", wanted) == CONTENT
    assert post("verify", wanted, bool)

    post("entries", protocol.EntriesToRestore())
    renamed = msgspec.structs.replace(saved, name="restored")
    target = "restored", post("buckets", protocol.BucketToRestore(renamed), SavedBucket).id
    post("files", RecordsToRestore(*target, []))
    upload = post("uploads", UploadWanted(*target, "file", "0" * 32), SegmentUpload)
    segment = SegmentToStore(*target, "file", upload.id, 1)
    post("segments", segment, content=bytes(SEGMENT_BYTES))
    post("finish", protocol.BucketToFinish(*target, {}))


def migrate(send: Send) -> None:
    def post(route: str, request: msgspec.Struct, content: bytes = b"") -> bytes:
        return send("POST", f"/v1/migrations/{route}", frame(request) + content)

    settings = migration.SourceSettings()
    source = SourceIdentity("http://minio.test")
    for name in ("abandoned", "migrated"):
        post("begin", migration.RunToBegin(name, "0" * 16, source, 1, settings))
    run = "migrated", "0" * 16
    post("files", migration.VersionsToStore(*run, []))
    post("changes", migration.VersionsToChange(*run, []))
    upload_id = msgspec.msgpack.decode(post("uploads", migration.UploadToBegin(*run, "a", False)))
    segment = migration.SegmentToStore(*run, "a", upload_id, 1, len(CONTENT))
    post("segments", segment, b"".join(with_crc([CONTENT])))
    post("abort", migration.UploadToRemove(*run, "a", upload_id))
    post("keys", migration.KeyToCompare("unknown", b"", b"", None))
    post("finish", migration.RunToFinish(*run, settings, []))
    post("abandon", migration.MigrationToAbandon("abandoned"))


def export_set_aside(send: Send, site: Site) -> None:
    """Let the first node set files aside, and export, restore and discard them."""
    node = site.cluster.up[0]
    for number in range(8):  # It owns some of them.
        upload = Upload(body=Body(CONTENT))
        site.cluster.run(
            node.coordinator.put(PutRequest("saved", f"{number}", upload, options=RequestOptions()))
        )
    set_all_aside(site.cluster, node.name)
    page = json.loads(send("GET", "/v1/aside", b""))
    file_id = next(file["id"] for file in page["files"] if file["bucket"] == "saved")
    assert send("GET", "/v1/aside/files/{file_id}", b"", file_id=file_id) == CONTENT
    send("POST", "/v1/aside/restore", json.dumps({"ids": [file_id]}).encode())
    send("POST", "/v1/aside/discard", json.dumps({"stamp": page["stamp"]}).encode())
    send("GET", "/v1/orphans", b"")
    send("POST", "/v1/orphans/discard", json.dumps({"ids": ["0" * 32]}).encode())


def settle_merge_conflict(send: Send, site: Site) -> None:
    """Merge the bucket with a public one of the same name, and keep its own settings."""
    bucket = site.cluster.up[0].buckets.get("saved")
    rival = write_settings(bucket, {"public": "read"}, bucket.last_ballot + 1)
    merged = combine_buckets(bucket, rival, rival.last_ballot, NO_FACTS)
    for node in site.cluster.up:
        site.cluster.wait(node.buckets.merge([merged]))
    send("GET", "/v1/merge-conflicts/{bucket}", b"", bucket="saved")
    send("POST", "/v1/merge-conflicts/{bucket}", b'{"keep": "older"}', bucket="saved")


def merge_store(send: Send, site: Site) -> None:
    """Add a node that has run alone with a bucket of the same name, and consent."""
    cluster = site.cluster
    newcomer = cluster.start("n19", **site.settings)
    cluster.until(lambda: newcomer.view.joined, "the newcomer serves")
    cluster.run(newcomer.coordinator.create_bucket("saved", BucketProperties(public="read")))
    cluster.start("n19", site.names[0], **site.settings)
    cluster.until(cluster.up[0].view.meetings.list_refused, "the newcomer is refused")
    send("GET", "/v1/cluster/merge", b"")
    send("POST", "/v1/cluster/merge", json.dumps({"keep": site.names[0]}).encode())
    cluster.until(cluster.whole, "the stores have merged")


def lock_file(send: Send, site: Site) -> None:
    """Lock a file in a public bucket, because the admin token has no access to other files."""
    owner = {"Authorization": "Bearer {id}.{secret}".format(**site.make_key("archivist"))}
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:*"}
    policy = {"Statement": [statement | {"Resource": "arn:aws:s3:::locked/*"}]}
    site.ask("PUT", "/locked", b"", owner | {"x-amz-bucket-object-lock-enabled": "true"})
    site.ask("PUT", "/locked?policy", json.dumps(policy).encode(), owner)
    site.ask("PUT", "/locked/file", b"text", owner)
    retention = {"retention": {"mode": "GOVERNANCE", "until": "2100-01-01T00:00:00Z"}}
    for route, change in ("retention", retention), ("legal-hold", {"legal_hold": True}):
        path = f"/v1/buckets/{{bucket}}/{route}/{{key}}"
        send("PUT", path, json.dumps(change).encode(), bucket="locked", key="file")
        send("GET", path, b"", bucket="locked", key="file")


def sign_in(send: Send, site: Site) -> None:
    def call(method: str, path: str, **fields: Any) -> Any:
        return json.loads(send(method, path, json.dumps(fields).encode()))

    issuer = FakeIssuer(site.cluster.network)
    call("PUT", "/v1/issuers/{issuer}", url=URL, client_id="console")
    rule = call("POST", "/v1/trust-rules", issuer="idp", admin=True, claims={"sub": "ann"})
    send("GET", "/v1/issuers", b"")
    started = call("POST", "/v1/sign-in/{issuer}/start", redirect_uri="/")
    nonce = dict(parse_qsl(started["url"]))["nonce"]
    issuer.pages["/token"] = {"id_token": make_token(site.cluster, aud="console", nonce=nonce)}
    verifier = started["verifier"]
    call("POST", "/v1/sign-in/{issuer}/finish", redirect_uri="/", code="code", verifier=verifier)
    call("POST", "/v1/issuers/{issuer}/logout", subject="ann")
    send("DELETE", "/v1/trust-rules/{rule_id}", b"", rule_id=rule["id"])
    send("DELETE", "/v1/issuers/{issuer}", b"")


def administer(send: Send, site: Site, disk: Path) -> None:
    def post(path: str, **fields: Any) -> None:
        send("POST", path, json.dumps(fields).encode())

    policy = json.dumps({"Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]})
    imported = {"secret": SECRET, "user": "ann", "policies": {"all": policy}}
    send("PUT", "/v1/keys/{key_id}/import", json.dumps(imported).encode())
    send("PUT", "/v1/keys/{key_id}/inherited-policy", policy.encode())
    send("PUT", "/v1/keys/{key_id}/policy", policy.encode())
    post("/v1/keys/{key_id}/check", action="read", bucket="saved", key="file")
    send("PUT", "/v1/keys/{key_id}/expiry", b'{"expires": "90d"}')
    send("PUT", "/v1/keys/{key_id}/observe", b'{"observe": true}')
    post("/v1/keys/{key_id}/disable")
    post("/v1/apply/check", steps=[{"bucket": "saved", "settings": {"versioning": "on"}}])
    send("GET", "/v1/apply/survey", b"")
    send("POST", "/v1/cluster/accept-loss", b"")

    first, *_, last = site.names
    for node in site.cluster.up:
        node.self_check.capacity.store.disk.health.space = DiskSpace(10**11, 10**11, node.name)
    post("/v1/disks", node=first, add=str(disk), force=True, dry_run=True)
    (disk / "chunks").mkdir()
    post("/v1/disks/salvage", node=first, folder=str(disk))
    site.cluster.nodes[last].kill()
    site.cluster.pass_time(30)
    post("/v1/cluster/remove", name=last)
    site.cluster.pass_time(30)
    post("/v1/secret/rotate")
