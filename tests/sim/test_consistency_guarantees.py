"""Overlapping attempts on simulated nodes end as docs/reference/consistency.md says."""

import re
from pathlib import Path
from unittest.mock import patch

import pytest

from dynamo.kernel.model.bucket import BucketProperties
from sim.clients import requests
from sim.clients.http_client import request_bytes
from sim.oracle.invariants import INVARIANTS
from sim.shell import Cluster
from sim.world.world import API_PORT, S3_PORT

KEY = "k"


class Stage(Cluster):
    """A cluster whose clients have one file. With `s3`, its bucket is like those that S3 makes."""

    def __init__(self, size: int, *, s3: bool = False, versioning: bool = False) -> None:
        super().__init__(size, cluster={"partitions": 1}, listen={"s3": S3_PORT})
        self.bucket = "s3" if s3 else "b"
        for host in self.world.hosts.values():
            host.wall_clock.jump(self.world.hosts["n2"].wall_clock() - host.wall_clock())
        if s3:
            made = requests.put_bucket("s3", BucketProperties(conflicts="latest", quorum="strict"))
            self.send_request("n2", made, (200, 201))
        if versioning:
            path, json_type = b"/v1/buckets/s3/settings", [(b"Content-Type", b"application/json")]
            self.send_request(
                "n2", request_bytes(b"PUT", path, json_type, b'{"versioning":"on"}'), (200,)
            )
        self.run(6)
        self.ranking = self.world.node("n1").view.ring.ranking(0)

    def send(self, at, body=None, headers=(), seconds=15.0, ending="close", **options) -> list:
        """Send a PUT, or a GET if there is no body. Return a list that will get the answer."""
        method, got = b"GET" if body is None else b"PUT", []
        request = requests.object_request(
            method, self.bucket, KEY, options, list(headers), body or b""
        )
        place = (self.world.hosts[at].machine.ip, API_PORT)
        self.http_client.send(place, request, timeout_s=seconds, ending=ending).addCallback(
            got.append
        )
        return got

    def wait(self, got: list):
        self.world.schedule.run_while(lambda: not got, self.world.schedule.now + 60)
        return got[0]

    def do(self, *args, **more):
        answer = self.wait(self.send(*args, **more))
        return self.wait(self.send(*args, **more)) if answer.stale else answer

    def shown(self) -> set[bytes]:
        """Return the bodies that all owners together have."""
        answer = self.do("n2", r="3")
        if answer.status == 409:
            return set(self.get(KEY, at="n2", r=3).siblings)
        assert answer.status in (200, 404)
        return {answer.body} if answer.status == 200 else set()

    def replace(self, body: bytes) -> None:
        etag = self.do("n2").header(b"etag").encode()
        assert self.do("n2", body, [(b"If-Match", etag)]).status == 200

    def store_on_n1_alone(self, **more) -> list:
        """Send the first try of PUT A, and return when only the disk of n1 has it."""
        self.do("n1", b"old")
        self.run(1.5)
        commits = self.rows_of_n1 = []
        first = self.send("n1", b"A", try_of(b"A", 1), **more)
        drive = self.world.hosts["n1"].drive
        drive.watch(lambda changes: commits.extend(changes.get("records", ())))
        # A lightly loaded owner would write to all disks in parallel.
        with patch("dynamo.kernel.coordinator.writes.FEW_WRITES", 0):
            self.world.schedule.run_while(lambda: not commits, self.world.schedule.now + 5)
        return first

    def die_in_a_put(self, *, is_repeated: bool = True) -> None:
        first = self.store_on_n1_alone(w="1")  # So n1 stores it first, as a busy node does.
        self.kill("n1")
        assert self.wait(first).failed
        if is_repeated:
            self.run(0.05)
            assert self.do("n2", b"A", try_of(b"A", 2)).status == 200

    def come_back(self) -> None:
        self.start("n1")
        self.run(4)


def try_of(request: bytes, number: int) -> list[tuple[bytes, bytes]]:
    """Return the headers that the AWS SDKs send with a try."""
    return [(b"amz-sdk-invocation-id", request), (b"amz-sdk-request", b"attempt=%d" % number)]


def test_invariants_and_guarantees_cover_each_other() -> None:
    page = (Path(__file__).parents[2] / "docs/reference/consistency.md").read_text()
    guarantees = page.partition("## Assumptions and exceptions")[0]
    promises = set(re.findall(r"^\| \*\*(.+?)\*\* \|", guarantees, re.MULTILINE))
    assert promises == {about.promise for about in INVARIANTS.values()}


def test_concurrent_writes_both_survive_only_with_a_context() -> None:
    s = Stage(3)
    for headers, count in (([(b"X-Dynamo-Context", s.get(KEY).context.encode())], 2), ([], 1)):
        sent = [s.send("n1", body, headers) for body in (b"A", b"B")]
        assert [s.wait(each).status for each in sent] == [200, 200]
        assert len(s.shown()) == count


@pytest.mark.parametrize("error_s", [0.0, 0.9, -0.9])
def test_two_writes_that_claim_each_others_dots_leave_a_file(error_s: float) -> None:
    """Nobody repeats a request. Two owners only answer slowly."""
    s = Stage(5)
    o1, o2, _, f1, f2 = s.ranking
    s.world.hosts[f1].wall_clock.jump(error_s)
    s.do(f1, b"old")
    s.run(6)
    ip = {name: host.machine.ip for name, host in s.world.hosts.items()}
    for (a, b), delay in {(f1, o1): 0.03, (o1, f1): 0.2, (o1, f2): 0.2, (o2, f1): 0.2}.items():
        s.world.network.path(ip[a], ip[b]).latency += delay
    sent = [s.send(f1, b"A", try_of(b"A", 1))]
    s.run(0.01)
    sent.append(s.send(f2, b"B", try_of(b"B", 1)))
    assert [s.wait(each).status for each in sent] == [200, 200]
    s.run(3)
    assert s.shown() == {b"A", b"B"}


@pytest.mark.parametrize("error_s", [0.0, -30.0])
def test_a_late_attempt_that_replaces_the_successor_of_its_retry_leaves_a_file(
    error_s: float,
) -> None:
    """The first try waits at a frozen owner, and only fallbacks have the retry."""
    s = Stage(5)
    o1, o2, _, f1, f2 = s.ranking
    key = [(b"Idempotency-Key", b"A")]
    s.world.hosts[o1].wall_clock.jump(error_s)
    s.pause(o1)
    s.cut(f1, f2)
    s.do(o1, b"A", key, seconds=12.0, ending="hold")
    assert s.do(f1, b"A", key).status == 200
    seen = [(b"X-Dynamo-Context", s.do(f1).header(b"x-dynamo-context").encode())]
    assert s.do(o2, b"B", seen).status == 200
    s.resume(o1)
    s.run(5)
    s.heal()
    s.run(20)
    assert s.shown() in ({b"A"}, {b"B"}, {b"A", b"B"})


@pytest.mark.parametrize("error_s", [0.0, 0.9])
def test_file_stays_deleted_when_a_node_returns_with_a_duplicate_version(error_s: float) -> None:
    s = Stage(3)
    s.world.hosts["n1"].wall_clock.jump(error_s)
    s.die_in_a_put()
    s.delete(KEY, at="n2")
    s.come_back()
    assert s.shown() == set()


def test_a_version_that_one_owner_has_stays_deleted() -> None:
    """A listing may show such a version, although a read of a majority misses it."""
    s = Stage(3, s3=True, versioning=True)
    s.die_in_a_put(is_repeated=False)
    lone = re.search(rb"#([0-9a-f]{24})", b" ".join(s.rows_of_n1))[1].decode()
    place, got = (s.world.hosts["n2"].machine.ip, S3_PORT), []
    request = requests.delete_version("s3", KEY, lone, [])
    s.http_client.send(place, request, timeout_s=30.0, ending="close").addCallback(got.append)
    assert s.wait(got).status == 204
    s.come_back()
    s.run(30)
    assert s.shown() == {b"old"}


def test_the_version_of_a_retry_stays_beside_that_of_a_clock_that_is_ahead() -> None:
    s = Stage(3, s3=True, versioning=True)
    s.world.hosts["n1"].wall_clock.jump(0.9)
    s.run(6)
    first = s.store_on_n1_alone(seconds=0.2)
    s.cut("n1")
    assert s.wait(first).failed
    assert s.do("n2", b"A", try_of(b"A", 2)).status == 200
    given = s.ask(f"/v1/buckets/s3/versions/{KEY}", at="n2")["versions"][0]["id"]
    s.run(1)
    s.heal()
    s.run(4)
    assert s.do("n2", version=given).body == b"A"


@pytest.mark.parametrize("versioning", [False, True])
@pytest.mark.parametrize(("error_s", "winner"), [(0.005, b"B"), (0.3, b"A")])
def test_first_attempt_wins_over_later_writes_only_within_the_lead_of_its_clock(
    error_s: float, winner: bytes, versioning: bool
) -> None:
    s = Stage(3, s3=True, versioning=versioning)
    s.world.hosts["n1"].wall_clock.jump(error_s)
    s.run(6)
    s.die_in_a_put()
    assert s.do("n2", b"B").status == 200
    s.come_back()
    assert s.shown() == {winner}


@pytest.mark.parametrize(("is_repeated", "winner"), [(False, b"A"), (True, b"B2")])
def test_a_plain_write_that_failed_may_undo_conditional_writes(is_repeated, winner) -> None:
    """So a lock or a log must be written only with conditions. All clocks are right."""
    s = Stage(3, s3=True)
    s.die_in_a_put(is_repeated=is_repeated)
    s.replace(b"B1")
    s.replace(b"B2")
    s.come_back()
    assert s.shown() == {winner}
