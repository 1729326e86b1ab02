"""The examples of the guide to access control, taken from the page itself."""

import json
import os
import re
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit

import pytest
from botocore.auth import AUTH_TYPE_MAPS, S3SigV4QueryAuth
from click.testing import CliRunner

from dynamo.cli.root import root
from dynamo.cli.support.session import Session
from dynamo.client.node_client import Timing
from dynamo.client.transport import ConnectionPools
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.processes import ROOT
from tests.support.s3 import LOOPBACK, Answer
from tests.support.s3_commands import CommandedS3Cluster

pytestmark = pytest.mark.long

GUIDE = ROOT / "docs/guides/access-control.md"
COMMAND = re.compile(r"^dynamo (.*?)(?: <<'END'\n((?s:.*?))^END)?$", re.MULTILINE)
PUBLIC_HOST = "store.example.com"
INSIDE, OUTSIDE = "192.0.2.7", "203.0.113.7"
ALLOWED, DENIED = [200, 200], [403, 403]
"""The statuses of S3 and of `/v1`."""


def read_section(heading: str) -> str:
    return GUIDE.read_text().split(f"# {heading}\n")[1].split("\n#")[0]


def read_block(heading: str, language: str) -> str:
    return read_section(heading).split(f"```{language}\n")[1].split("```")[0]


class Store(CommandedS3Cluster):
    """One node with the bucket `photos`. The test's address is that of a load balancer."""

    def __init__(self, trusted_proxies: tuple[str, ...] = (LOOPBACK,)) -> None:
        super().__init__(
            1, http={"trusted_proxies": list(trusted_proxies)}, advertise={"names": [PUBLIC_HOST]}
        )
        self.succeed("bucket make photos --s3")
        self.app = self.succeed("key make app --read photos --write photos").stdout.strip()
        self.owner = self.succeed("key make owner --owner '*'").stdout.strip()
        for name in "cat.jpg", "public/cat.jpg", "public-not/cat.jpg":
            assert self.s3("PUT", f"/photos/{name}", b"cat", self.app).status == 200

    def follow(self, heading: str) -> str:
        """Run the commands of a section as the admin, and return their output."""
        commands = COMMAND.findall(read_block(heading, "sh"))
        assert commands
        return "".join(self.succeed(line, stdin).stdout for line, stdin in commands)

    def request_statuses(self, request: str, key: str = "", client: str = INSIDE) -> list[int]:
        """Send a request such as `GET BUCKET/FILE` through S3 and through `/v1`."""
        method, path = request.split()
        bucket, slash, name = path.partition("/")
        headers = {"X-Forwarded-For": client, "X-Forwarded-Proto": "https"}
        if key:
            headers["Authorization"] = f"Bearer {key}"
        body = b"new" if method == "PUT" else b""
        paths = {S3_PORT: f"/{path}", API_PORT: f"/v1/buckets/{bucket}/objects{slash}{name}"}
        return [self.ask(method, paths[port], body, headers, port=port).status for port in paths]

    def open_link(self, url: str, port: int = API_PORT, client: str = INSIDE) -> Answer:
        _, host, path, query, _ = urlsplit(url.strip())
        headers = {"Host": host, "X-Forwarded-For": client, "X-Forwarded-Proto": "https"}
        return self.ask("GET", f"{path}?{query}", headers=headers, port=port)

    def send_to_node(
        self, node: str, method: str, target: str, headers: Mapping[str, str], *rest: Any
    ) -> Any:
        """Forward a command's request for the public address, as a load balancer does."""
        if node == f"https://{PUBLIC_HOST}":
            node = f"http://{LOOPBACK}"
            headers = {**headers, "Host": PUBLIC_HOST, "X-Forwarded-Proto": "https"}
        return super().send_to_node(node, method, target, headers, *rest)


@pytest.fixture(scope="module")
def shared_store() -> Store:
    return Store()


@pytest.fixture
def store(shared_store: Store) -> Iterator[Store]:
    yield shared_store
    shared_store.succeed("bucket policy photos --remove")


@pytest.fixture(scope="module")
def uploader(shared_store: Store) -> str:
    return shared_store.follow("An upload-only key").strip()


def test_a_bucket_for_one_network_refuses_all_others(store: Store) -> None:
    link = store.dynamo("link photos/cat.jpg", key=store.app).stdout
    store.follow("A bucket for one network")
    for request in "GET photos/cat.jpg", "GET photos", "PUT photos/public-not/cat.jpg":
        assert store.request_statuses(request, store.app) == ALLOWED
        assert store.request_statuses(request) == DENIED
        for key in store.app, store.owner:
            assert store.request_statuses(request, key, OUTSIDE) == DENIED
    assert store.request_statuses("DELETE photos/cat.jpg", store.app, OUTSIDE) == DENIED
    assert store.open_link(link).body == b"cat"
    assert store.open_link(link, client=OUTSIDE).status == 403
    assert store.dynamo("cat photos/cat.jpg", key=store.owner).exit_code == 4

    line, verdict = re.findall(r"\$ dynamo (.*)\n +(.*)", read_section("Checking a permission"))[0]
    result = store.dynamo(line)
    assert (result.exit_code, result.stdout.strip()) == (1, verdict)
    store.succeed(line.replace(OUTSIDE, INSIDE))


def test_the_admin_and_an_owner_lift_the_restriction_from_outside(store: Store) -> None:
    (line,) = re.findall("`dynamo (.*?)`", read_section("A bucket for one network"))
    for key in "", store.owner:
        store.follow("A bucket for one network")
        assert store.dynamo(line, key=store.app).exit_code == 4
        assert store.dynamo(line, key=key).exit_code == 0
        assert store.request_statuses("GET photos/cat.jpg", store.app, OUTSIDE) == ALLOWED


def test_the_clients_of_an_untrusted_balancer_are_in_no_network() -> None:
    store = Store(trusted_proxies=())
    ((line, policy),) = COMMAND.findall(read_block("A bucket for one network", "sh"))
    store.succeed(line, policy)
    assert store.request_statuses("GET photos/cat.jpg", store.app, INSIDE) == DENIED
    store.succeed(line, policy.replace("192.0.2.0/24", "127.0.0.0/24"))
    assert store.request_statuses("GET photos/cat.jpg", store.app, OUTSIDE) == DENIED


def test_a_read_only_bucket_refuses_the_writes_of_every_key(store: Store) -> None:
    store.follow("A read-only bucket")
    for key in store.app, store.owner:
        for request in "GET photos/cat.jpg", "GET photos":
            assert store.request_statuses(request, key) == ALLOWED
        for request in "PUT photos/cat.jpg", "DELETE photos/cat.jpg":
            assert store.request_statuses(request, key) == DENIED


def test_a_public_folder_opens_nothing_else(store: Store) -> None:
    store.follow("A public folder")
    assert store.request_statuses("GET photos/public/cat.jpg") == ALLOWED
    for request in (
        *("GET photos/cat.jpg", "GET photos/public-not/cat.jpg", "GET photos"),
        *("PUT photos/public/cat.jpg", "DELETE photos/public/cat.jpg"),
    ):
        assert store.request_statuses(request) == DENIED, request
    assert store.ask("GET", "/photos?prefix=public/").status == 403
    assert (
        store.ask("GET", "/v1/buckets/photos/objects?prefix=public/", port=API_PORT).status == 403
    )
    assert store.request_statuses("GET photos/cat.jpg", store.app) == ALLOWED


def test_an_upload_only_key_cannot_read_list_or_delete(store: Store, uploader: str) -> None:
    assert store.request_statuses("PUT inbox/a", uploader) == ALLOWED
    for request in "GET inbox/a", "HEAD inbox/a", "GET inbox", "DELETE inbox/a", "PUT photos/a":
        assert store.request_statuses(request, uploader) == DENIED, request
    assert store.s3("GET", "/inbox?versions", token=uploader).status == 403
    assert store.s3("PUT", "/inbox/b", b"", uploader, x_amz_copy_source="inbox/a").status == 403
    assert store.s3("PUT", "/inbox/b", b"", uploader, x_amz_acl="public-read").status == 403
    assert store.s3("PUT", "/inbox/b", b"", uploader, x_amz_acl="private").status == 200
    assert store.request_statuses("GET inbox/a", store.owner) == ALLOWED


def test_an_overwrite_by_an_upload_only_key_loses_nothing(store: Store, uploader: str) -> None:
    version = store.s3("PUT", "/inbox/c", b"old", uploader).headers["x-amz-version-id"]
    assert store.request_statuses("PUT inbox/c", uploader) == ALLOWED
    assert store.s3("GET", "/inbox/c", token=store.owner).body == b"new"
    old = f"/inbox/c?versionId={version}"
    assert store.s3("DELETE", old, token=uploader).status == 403
    rest_path = f"/v1/buckets/inbox/objects/c?version={version}"
    assert store.rest("DELETE", rest_path, token=uploader).status == 403
    assert store.s3("GET", old, token=store.owner).body == b"old"


def test_an_upload_only_key_uploads_in_parts(store: Store, uploader: str) -> None:
    def begin() -> str:
        upload_id = store.s3("POST", "/inbox/d?uploads", token=uploader).text("UploadId")
        return f"/inbox/d?uploadId={upload_id}"

    assert store.s3("DELETE", begin(), token=uploader).status == 204
    upload = begin()
    etag = store.s3("PUT", f"{upload}&partNumber=1", b"part", uploader).headers["etag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    parts = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
    assert store.s3("POST", upload, parts.encode(), uploader).status == 200
    assert store.s3("GET", "/inbox/d", token=store.owner).body == b"part"

    started = store.rest("POST", "/v1/buckets/inbox/uploads/e", token=uploader)
    path = f"/v1/buckets/inbox/parts/e?upload={json.loads(started.body)['upload']}"
    headers = {"Authorization": f"Bearer {uploader}"}
    stored = store.ask("PUT", f"{path}&part=1", b"part", headers, port=API_PORT)
    assert store.rest("POST", path, {"parts": [json.loads(stored.body)]}, uploader).status == 200
    assert store.s3("GET", "/inbox/e", token=store.owner).body == b"part"


def test_links_have_the_address_of_the_login(store: Store, tmp_path: Path) -> None:
    variables = dict.fromkeys(("DYNAMO_NODE", "DYNAMO_CA", "DYNAMO_KEY", "DYNAMO_ADMIN_TOKEN"))
    variables |= dict.fromkeys(("XDG_CONFIG_HOME", "XDG_STATE_HOME"), str(tmp_path))
    timing = Timing(store.reactor.seconds, store.cluster.pass_time, store.wall_clock)
    with patch.object(ConnectionPools, "send", store.send_to_node):
        for line, _ in COMMAND.findall(read_block("The public address of links", "sh")):
            result = CliRunner(env=variables).invoke(root, line, store.app, obj=Session(timing))
            assert result.exit_code == 0, result.output
    check_public_link(store, result.stdout, PUBLIC_HOST, API_PORT)


def test_the_console_gets_links_with_its_own_address(store: Store) -> None:
    headers = {
        "Host": PUBLIC_HOST,
        "X-Forwarded-Proto": "https",
        "Authorization": f"Bearer {store.app}",
        "Content-Type": "application/json",
    }
    body = json.dumps({"bucket": "photos", "key": "cat.jpg", "seconds": 3600}).encode()
    answer = store.ask("POST", "/v1/links", body, headers, port=API_PORT)
    check_public_link(store, json.loads(answer.body)["url"], PUBLIC_HOST, API_PORT)


def test_boto3_signs_links_for_the_public_address(store: Store, monkeypatch, tmp_path) -> None:
    key_id, secret = store.app.split(".")
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", key_id)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", secret)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)
    # Sign with the cluster's virtual time, which the optional native signer cannot do.
    now = datetime.fromtimestamp(store.cluster.wall(), UTC)
    monkeypatch.setattr("botocore.auth.SIGV4_TIMESTAMP", f"{now:%Y%m%dT%H%M%SZ}")
    monkeypatch.setitem(AUTH_TYPE_MAPS, "s3v4-query", S3SigV4QueryAuth)
    variables: dict[str, Any] = {}
    exec(read_block("The public address of links", "python"), variables)
    check_public_link(store, variables["url"], f"{PUBLIC_HOST}:9443", S3_PORT)


def check_public_link(store: Store, url: str, address: str, port: int) -> None:
    assert url.startswith(f"https://{address}/")
    assert store.open_link(url, port, OUTSIDE).body == b"cat"
    assert store.open_link(url.replace(PUBLIC_HOST, "localhost"), port).status == 403
    assert store.open_link(url.replace("cat.jpg", "public/cat.jpg"), port).status == 403
    assert store.open_link(url.replace(PUBLIC_HOST, "other.example.com"), port).status == 421


def test_a_writer_uploads_with_a_public_acl_once_its_policy_allows_that() -> None:
    store = Store()
    headers = {"Authorization": f"Bearer {store.app}", "x-amz-acl": "public-read"}
    assert store.ask("PUT", "/photos/avatar.png", b"new", headers).status == 403
    store.follow("Uploads with a public ACL")
    assert store.ask("PUT", "/photos/avatar.png", b"new", headers).status == 200
    assert store.request_statuses("GET photos/avatar.png") == ALLOWED
    assert store.request_statuses("GET photos/cat.jpg", store.app) == ALLOWED
