"""A ring change that waits for one damaged file names commands that end the wait."""

import json
import re
import shlex
from itertools import product
from random import Random
from urllib.parse import quote

import pytest

from dynamo.http.request import Request
from dynamo.kernel.repair.corruption_repair import MUTUAL_WAIT_S
from dynamo.kernel.storage.disk.chunks import digest_of
from sim.clients import requests
from sim.clients.http_client import request_bytes
from sim.world.world import S3_PORT
from tests.support.commanded_cluster import CommandedCluster

pytestmark = pytest.mark.long

KEY = "a film"
FILE = f"/docs/{quote(KEY)}"
BODY = Random(1).randbytes(1_100_000)
OTHER_FILES = [f"/docs/other{number}" for number in range(6)]


class DamagedCluster(CommandedCluster):
    """Four nodes with one file, which the tests damage, and some others."""

    def __init__(self, kind: str) -> None:
        super().__init__(4, listen={"s3": S3_PORT})
        lock = [(b"x-amz-bucket-object-lock-enabled", b"true")] * (kind == "locked")
        self.call_s3("PUT", "/docs", headers=lock)
        self.require("bucket set docs --n 2" + " --versioning on" * (kind == "versioned"))
        for path in OTHER_FILES:
            self.call_s3("PUT", path, b"text")
        self.call_s3("PUT", FILE, BODY)
        if kind == "locked":
            self.call_s3("PUT", f"{FILE}?legal-hold", b"<LegalHold><Status>ON</Status></LegalHold>")
        self.require("wait")
        replicas = self.ask(f"/v1/ring{FILE}")["replicas"]
        self.owners = [replica["name"] for replica in replicas][:2]

    def run(self, seconds: float) -> None:
        assert self.time < 300, "A command waits for ever."
        super().run(seconds)

    def send_s3(self, method: str, target: str, body: bytes = b"", headers=()):
        address = (self.world.hosts[self._find_active_node()].machine.ip, S3_PORT)
        request = request_bytes(method.encode(), target.encode(), list(headers), body)
        return self.exchange(address, request, 30.0)

    def call_s3(self, method: str, target: str, body: bytes = b"", headers=()) -> bytes:
        response = self.send_s3(method, target, body, headers)
        assert 200 <= response.status < 300, response.body
        return response.body

    def require(self, line: str) -> None:
        assert self.dynamo(line).exit_code == 0, self.transcript

    def corrupt_records(self) -> None:
        for name in self.owners:
            drive = self.world.hosts[name].drive
            assert drive.flip_record_bit(Random(1), lambda _, row, value: KEY.encode() in row)

    def corrupt_last_record(self) -> None:
        """Let the second owner's recovery and the first one's repair wait for each other."""
        self.corrupt_records()
        self.lose(self.owners[1])
        self.rebuild(self.owners[1])

    def lose_fragments(self) -> None:
        """Leave only the first owner's fragment."""
        self.request(requests.put_erasure_code("docs", {"code": "3+1", "after_s": "0"}))
        self.wait_for(lambda: self.ask("/v1/buckets/docs/code").get("coded_bytes") == len(BODY))
        self.require("wait")
        for name in sorted(set(self.world.running()) - {self.owners[0]}):
            drive = self.world.hosts[name].drive
            for digest in list(drive.chunks_durable):
                self.world.node(name).records.chunks.delete(digest)

    def wait_for(self, condition) -> None:
        assert self.world.run_until(condition, 2, 180), self.read_wait_reason()

    def list_losses(self) -> list:
        return [p for p in self.ask("/v1/problems")["problems"] if p["code"] == "files_lost"]

    def read_wait_reason(self) -> str:
        response = self.request(request_bytes(b"GET", b"/v1/cluster", []))
        change = json.loads(response.body)["change"]
        return " ".join(change["waits_for"]) if change else ""

    def follow(self, command: str) -> None:
        if command.startswith("aws s3api delete-object"):
            options = dict(word.split("=", 1) for word in shlex.split(command)[3:])
            path = f"/{options['--bucket']}/{quote(options['--key'])}"
            self.call_s3("DELETE", f"{path}?versionId={options['--version-id']}")
        else:
            self.require(f"{command.removeprefix('dynamo ')} --yes")


@pytest.mark.parametrize(
    ("kind", "damage"),
    [
        ("plain", DamagedCluster.corrupt_records),
        *product(
            ["plain", "versioned", "deleted", "locked"],
            [DamagedCluster.corrupt_last_record, DamagedCluster.lose_fragments],
        ),
    ],
)
def test_the_named_command_ends_a_blocked_decommission(kind, damage):
    cluster = DamagedCluster(kind)
    leaver, witness = cluster.owners
    damage(cluster)
    if kind == "deleted":
        assert (
            cluster.request(request_bytes(b"DELETE", b"/v1/buckets/docs?recursive=true", [])).status
            == 204
        )
    leave = request_bytes(b"POST", b"/v1/cluster/leave", [], b'{"force": true}')
    assert cluster.request(leave, leaver).status == 202
    cluster.wait_for(lambda: KEY in cluster.read_wait_reason())
    cluster.run(2 * MUTUAL_WAIT_S)  # A record cannot be deleted while its repair may succeed.
    deletion, removal, *_ = re.findall("`(.*?)`", cluster.read_wait_reason())
    if kind == "locked":
        cluster.lose(leaver)
        cluster.follow(f"{removal} --accept-loss")
    else:
        cluster.follow(deletion)
    cluster.wait_for(lambda: not cluster.world.node(witness).view.layout.has_member(leaver))
    for path in OTHER_FILES * (kind != "deleted"):
        assert cluster.call_s3("GET", path) == b"text"


def test_a_locked_version_without_a_record_is_restored_as_advised(tmp_path, monkeypatch):
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "p" * 20)
    monkeypatch.setattr(Request, "is_local", lambda _: True)
    cluster = DamagedCluster("locked")
    version_id = cluster.send_s3("HEAD", FILE).header(b"x-amz-version-id")
    cluster.require(f"backup make {tmp_path}")
    cluster.corrupt_records()
    cluster.dynamo("scrub")
    cluster.wait_for(cluster.list_losses)
    (loss,) = cluster.list_losses()
    *_, restore, deletion = loss["do"]
    assert "without an intact record cannot be deleted" in deletion["text"]
    assert loss["subjects"] == [{"kind": "file", "name": KEY}]
    assert "dynamo rm" not in str(loss)
    cluster.run(2 * MUTUAL_WAIT_S)
    assert cluster.send_s3("DELETE", f"{FILE}?versionId={version_id}").status == 503
    cluster.require(restore["command"].removeprefix("dynamo ").replace("FOLDER", str(tmp_path)))
    cluster.wait_for(lambda: not cluster.list_losses())
    assert cluster.call_s3("GET", f"{FILE}?versionId={version_id}") == BODY
    assert cluster.send_s3("DELETE", f"{FILE}?versionId={version_id}").status == 403


def test_a_recovery_that_waits_for_a_locked_version_ends_with_its_restore(tmp_path, monkeypatch):
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "p" * 20)
    monkeypatch.setattr(Request, "is_local", lambda _: True)
    cluster = DamagedCluster("locked")
    cluster.require(f"backup make {tmp_path}")
    cluster.corrupt_last_record()
    cluster.wait_for(cluster.list_losses)
    cluster.run(2 * MUTUAL_WAIT_S)
    recovery = cluster.world.node(cluster.owners[1]).background.disk_recovery
    assert KEY in recovery.wait_reason()
    assert "redundancy_degraded" in str(cluster.ask("/v1/problems"))
    for path in OTHER_FILES:
        assert cluster.call_s3("GET", path) == b"text"
    (loss,) = cluster.list_losses()
    *_, restore, _ = loss["do"]
    cluster.require(restore["command"].removeprefix("dynamo ").replace("FOLDER", str(tmp_path)))
    cluster.wait_for(lambda: cluster.ask("/v1/redundancy")["state"] == "healthy")
    assert not recovery.is_restoring()
    assert cluster.call_s3("GET", FILE) == BODY


def test_a_lost_part_is_not_reported_as_the_intact_file_of_its_name():
    cluster = DamagedCluster("plain")
    response = cluster.call_s3("POST", f"{FILE}?uploads").decode()
    upload = f"{FILE}?uploadId={re.search('<UploadId>(.*?)<', response)[1]}"
    part = Random(2).randbytes(100_000)
    cluster.call_s3("PUT", f"{upload}&partNumber=1", part)
    for name in cluster.owners:
        assert cluster.world.hosts[name].drive.flip_chunk_bit(Random(1), digest_of(part).__eq__)
    cluster.dynamo("scrub")
    cluster.wait_for(cluster.list_losses)
    (loss,) = cluster.list_losses()
    assert loss["says"].endswith(f"such as an incomplete upload of {KEY!r}.")
    assert "abort-multipart-upload" in str(loss)
    cluster.call_s3("DELETE", upload)
    cluster.wait_for(lambda: not cluster.list_losses())
    assert cluster.call_s3("GET", FILE) == BODY


@pytest.mark.parametrize(
    ("record", "is_completed"),
    [
        (rb"\0part/", False),
        (rb"\0part/", True),
        (rb"\0list/\w+$", True),
        (rb"\0list/\w+/", True),
    ],
)
def test_the_named_abort_removes_a_corrupt_record_of_an_upload(record, is_completed):
    cluster = DamagedCluster("plain")
    response = cluster.call_s3("POST", f"{FILE}?uploads").decode()
    upload_id = re.search("<UploadId>(.*?)<", response)[1]
    upload = f"{FILE}?uploadId={upload_id}"
    etag = cluster.send_s3("PUT", f"{upload}&partNumber=1", BODY).header(b"etag")
    if is_completed:
        part = b"<Part><PartNumber>1</PartNumber><ETag>%s</ETag></Part>" % etag.encode()
        cluster.call_s3(
            "POST", upload, b"<CompleteMultipartUpload>%s</CompleteMultipartUpload>" % part
        )
    cluster.run(1)
    drives = [host.drive for host in cluster.world.hosts.values()]
    flips = [
        d.flip_record_bit(Random(1), lambda _, row, value: re.search(record, row)) for d in drives
    ]
    assert len(list(filter(None, flips))) == 2
    cluster.dynamo("scrub")
    cluster.wait_for(cluster.list_losses)
    (loss,) = cluster.list_losses()
    command = (
        f"aws s3api abort-multipart-upload --bucket=docs --key='{KEY}' --upload-id={upload_id}"
    )
    assert loss["do"][-1]["command"] == command
    cluster.run(2 * MUTUAL_WAIT_S)
    assert cluster.send_s3("DELETE", upload).status == (404 if is_completed else 204)
    cluster.wait_for(lambda: not cluster.list_losses())
    assert cluster.call_s3("GET", FILE) == BODY
