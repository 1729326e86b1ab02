"""The advice on a full disk or quota names what holds the space, and a way that helps."""

import json
from random import Random
from typing import Any

import attrs
import pytest
from twisted.internet.defer import Deferred, succeed

from dynamo.api.model import DiskSpace
from dynamo.errors import StorageFull
from dynamo.features.s3.error_responses import xml_error_response
from dynamo.features.space_usage import bucket_scans
from dynamo.features.versioning.rules.file_versions import make_delete_marker
from dynamo.http.errors import error_response
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.storage.disk.disk import PREALLOCATED_BYTES, RESERVE_BYTES
from dynamo.ops.problems.rules.cluster_rules import find_problems
from dynamo.ops.problems.rules.snapshot import (
    DiskState,
    HealthSnapshot,
    Problem,
    SpaceHolder,
    SpaceUsage,
)
from tests.support.s3 import API_PORT, S3Cluster

MB = 10**6
LOW = DiskSpace(1000 * MB, RESERVE_BYTES + 2 * MB)
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


class Store(S3Cluster):
    """A node whose disk reports little free space."""

    def __init__(self, space: DiskSpace = LOW) -> None:
        super().__init__(1)
        self.kernel = self.cluster.up[0].kernel
        self.health = self.kernel.storage.disk.health
        self.health.space = space
        self.health.own_bytes = space.size - space.free
        self._random = Random(0)
        self.make_bucket("docs")

    def content(self, size: int = 100_000) -> bytes:
        return self._random.randbytes(size)

    def list_problems(self) -> list[dict[str, Any]]:
        """Return the problems of the disk, after the scans that they have started."""
        self.cluster.pass_time(6)
        problems = json.loads(self.ask("GET", "/v1/problems", port=API_PORT).body)["problems"]
        return [problem for problem in problems if problem["code"].startswith("disk_f")]

    def advised_commands(self) -> list[str]:
        (problem,) = self.list_problems()
        commands = (remedy["command"].partition(" --node")[0] for remedy in problem["do"])
        return list(filter(None, commands))


def test_the_advice_follows_the_content(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bucket_scans, "STEP_RECORDS", 3)
    store = Store()
    store.put("f", store.content(), "docs")
    assert store.advised_commands() == ["dynamo du docs"]
    store.ask("PUT", "/docs?versioning", VERSIONING)
    for _ in range(3):
        store.put("f", store.content(), "docs")
    upload = store.begin("g", "docs")
    upload.put(1, store.content(500_000))
    store.make_bucket("gone")
    store.put("f", store.content(200_000), "gone")
    assert store.ask("DELETE", "/v1/buckets/gone?recursive=true", port=API_PORT).status < 300
    commands = [
        "dynamo uploads rm docs",
        "dynamo rm -r --old-versions docs",
        "dynamo bucket purge --id 1 gone",
        "dynamo du docs",
    ]
    assert store.advised_commands() == commands
    assert store.list_problems()[0]["means"].endswith(
        "unfinished uploads in docs (501 kB); old versions in docs (301 kB); the deleted bucket "
        "gone (200 kB); current files in docs (100 kB)."
    )
    store.ask("DELETE", upload.path())
    assert store.advised_commands() == commands[1:]


def test_locked_versions_are_not_offered_for_deletion() -> None:
    store = Store()
    store.ask("PUT", "/vault", headers={"x-amz-bucket-object-lock-enabled": "true"})
    for _ in range(2):
        store.put("f", store.content(), "vault", x_amz_object_lock_legal_hold="ON")
    assert "locked versions in vault" in store.list_problems()[0]["means"]
    assert store.advised_commands() == []


def test_a_full_disk_takes_delete_markers_until_half_of_its_reserve_is_used() -> None:
    store = Store()
    store.ask("PUT", "/docs?versioning", VERSIONING)
    store.put("f", b"content", "docs")
    engine = store.kernel.storage.engine
    engine.bytes_max = 0
    assert store.ask("PUT", "/docs/g", b"content").status == 507
    assert store.ask("DELETE", "/docs/f").status == 204
    engine.has_reserve = lambda: False
    assert not store.kernel.storage.records.may_use_reserve([make_delete_marker(b"write")])


def test_other_programs_are_named_if_they_hold_the_bytes_or_the_inodes() -> None:
    store = Store()
    store.health.own_bytes = 100 * MB - PREALLOCATED_BYTES
    assert "other files on the same file system (831 MB)" in store.list_problems()[0]["means"]
    assert store.advised_commands()[0].startswith("du -hx -d 2 -a ")
    store.health.own_bytes = None  # After a start, the chunks are not counted yet.
    assert store.advised_commands()[0].startswith("du -hx -d 2 -a ")
    store.health.space = DiskSpace(1000 * MB, 900 * MB, inodes=10_000, inodes_free=5)
    assert store.advised_commands()[0].startswith("du -hx -d 2 --inodes ")


def test_the_data_of_another_process_is_not_taken_for_another_program(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store, other = Store(), Store()
    other.begin("f", "docs").put(1, other.content())
    other.list_problems()
    store.health.own_bytes, other.health.own_bytes = 0, 890 * MB
    answers: dict[str, bytes] = {}
    monkeypatch.setattr(type(store.kernel.cluster.view.layout), "members_of", lambda *_: ["n1/1"])
    processes = store.cluster.up[0].self_check.processes
    monkeypatch.setattr(processes, "query_others", lambda _: succeed(answers))
    meter = store.cluster.up[0].self_check.examiner.space_meter
    assert "foreign" not in {holder.kind for holder in meter.measure().holders}
    query = other.cluster.up[0].self_check.processes.query_all("space")
    Deferred.fromCoroutine(query).addCallback(lambda own: answers.update({"n1/1": own["n1"]}))
    assert [holder.kind for holder in meter.measure().holders] == ["uploads"]
    store.health.space = DiskSpace(1000 * MB, 500 * MB)
    assert meter.measure().holders == (), "a stale report"


def test_a_lack_of_inodes_is_not_reported_as_a_lack_of_bytes() -> None:
    store = Store(DiskSpace(400 * MB, 380 * MB, inodes=400, inodes_free=120))
    assert store.list_problems()[0]["says"] == (
        "The disk of n1 is running out of inodes. 120 of its 400 inodes are free."
    )
    assert [command[:5] for command in store.advised_commands()] == ["df -i"]


def test_a_removed_disk_is_not_full() -> None:
    store = Store()
    store.kernel.env.disks.entries = (HostDisk(1, 1000 * MB, 1, "/new"),)
    check = store.cluster.up[0].self_check

    def list_findings() -> list[tuple[str, str]]:
        return [(p.code, p.severity) for p, _ in check.problems() if p.code.startswith("disk_f")]

    assert list_findings() == []
    store.health.record_fault("check", StorageFull())
    assert list_findings() == [("disk_fills", "note")]
    assert check.can_serve()
    store.health.space = DiskSpace(1000 * MB, MB)
    assert list_findings() == [("disk_fills", "warn")]


FILES = SpaceHolder("files", MB, "docs", copies=3)


def find_full(*holders: SpaceHolder, **state: Any) -> Problem:
    state = {"disk": DiskState(path="/data", full=True), "api": "n1:8001", "copies": 3} | state
    problems = find_problems(HealthSnapshot(name="n1", space_usage=SpaceUsage(holders), **state))
    return next(problem for problem in problems if problem.code == "disk_full")


@pytest.mark.parametrize(
    ("members", "holder", "ending"),
    [
        (1, FILES, "only add a replica, because the cluster has 1 node for 3 replicas."),
        (2, FILES, "only add a replica, because the cluster has 2 nodes for 3 replicas."),
        (3, FILES, "a new zone or in the zone 'a' would also take over some of the files of n1."),
        (1, attrs.evolve(FILES, copies=1), "take over some of the files of n1."),
        (3, attrs.evolve(FILES, copies=5), "3 nodes for 5 replicas."),
        (3, SpaceHolder("foreign", MB), "`dynamo disk add n1 FOLDER`."),
    ],
)
def test_a_node_is_offered_only_if_it_helps(members: int, holder: SpaceHolder, ending: str) -> None:
    problem = find_full(holder, members=members, alive=members, zone="a", zone_count=members)
    assert problem.do[-1].text.endswith(ending)


def test_each_cause_has_its_remedy() -> None:
    unowned = SpaceHolder("unowned", MB)
    assert find_full(unowned, silent=("n2",)).do[0].text.startswith("Start n2 again.")
    assert "when n2 can take them" in find_full(unowned, hint_targets=("n2",)).do[0].text
    assert "ring change" in find_full(FILES, next_hosts=("n1", "n2")).do[1].text
    assert "aside discard n1" in find_full(SpaceHolder("set_aside", MB)).do[0].command
    assert "quota" in find_full(disk=DiskState(full=True, is_over_quota=True)).do[0].text
    assert "key make cleanup --owner=docs" in find_full(FILES, requires_keys=True).do[1].command
    odd_name = attrs.evolve(FILES, bucket="-a b")
    assert find_full(odd_name).do[0].command == "dynamo du --node n1:8001 -- '-a b'"


@pytest.mark.parametrize(("is_low", "command"), [(False, "rm -r docs/"), (True, "rm --version")])
def test_no_delete_marker_is_advised_if_it_would_be_refused(is_low: bool, command: str) -> None:
    disk = DiskState(full=True, is_reserve_low=is_low)
    remedy = find_full(attrs.evolve(FILES, is_versioned=True), disk=disk).do[0]
    assert f"Delete them with `dynamo {command}" in remedy.text


def test_what_every_key_can_read_names_no_content() -> None:
    assert find_full(FILES).says == "The disk of n1 is full."
    for response in (
        error_response(StorageFull(), b"/v1/buckets"),
        xml_error_response(StorageFull(), "/docs/f", "1"),
    ):
        assert b"disk is full. `dynamo doctor` shows an administrator" in response.body


def test_the_error_for_a_quota_says_what_counts() -> None:
    store = Store()
    headers = {"Content-Type": "application/json"}
    store.ask("PUT", "/v1/buckets/small", b'{"max_bytes": 1}', headers, port=API_PORT)
    answer = store.ask("PUT", "/small/f", b"12")
    assert answer.error == (403, "QuotaExceeded")
    assert "Unfinished uploads count too. `dynamo du --versions small`" in answer.body.decode()
