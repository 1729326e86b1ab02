"""The processes of a host, put together as one node."""

import attrs

from dynamo.api.model import DiskSpace
from dynamo.api.redundancy import Partitions
from dynamo.features.multicore.host_problems import merge_problems
from dynamo.kernel.events import NoticeReport
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.quorum.counting import describe_faults
from dynamo.ops.cluster.host_status import host_statuses
from dynamo.ops.events.deduplication import NoticeDeduplicator
from dynamo.ops.problems.rules.cluster_rules import find_problems
from dynamo.ops.problems.rules.snapshot import DiskState, HealthSnapshot, PeerSnapshot
from tests.support.surveys import availability_of


def process(name: str, disk: str, **changes) -> MemberStatus:
    fields = {"api": "h:1", "cluster": name, "zone": "z", "weight": 1.0, "incarnation": 1}
    fields |= {"liveness": "alive", "role": "active", "objects": 5, "bytes": 50, "hints": 0}
    return MemberStatus(name=name, disk=DiskSpace(1000, 400, disk), **fields | changes)


def test_a_disk_that_processes_share_counts_once() -> None:
    processes = [process("a", "x"), process("a/2", "x"), process("a/10", "y", role="leaving")]
    (host,) = host_statuses(reversed(processes))
    assert (host.name, host.cluster, host.role, host.objects) == ("a", "a", "active", 15)
    assert (host.disk.size, host.disk.free) == (2000, 800)


def test_a_full_disk_is_one_problem_but_each_process_has_its_own_damage() -> None:
    disk = DiskState(full=True, damaged=2)
    seen = HealthSnapshot(name="n1", disk=disk, peers=(PeerSnapshot(name="n2"),))
    found = [[(p, 9.0 - n) for p in find_problems(attrs.evolve(seen, process=n))] for n in (1, 2)]
    assert [(problem.says, since) for problem, since in merge_problems(found)] == [
        ("The disk of n1 is full.", 7.0),
        ("2 replicas on the disk of n1 (process 1) are damaged.", 8.0),
        ("2 replicas on the disk of n1 (process 2) are damaged.", 7.0),
    ]


def test_a_missing_process_with_the_only_replicas_is_not_called_harmless() -> None:
    seen = HealthSnapshot(
        name="n1",
        peers=(PeerSnapshot(name="n1/2", liveness="dead", downtime_s=3.0),),
        silent_processes=("n1/2",),
        partitions=Partitions(8, 0, 8),
        availability=availability_of(8),
    )
    unreadable, away = find_problems(seen)
    assert (unreadable.severity, away.code) == ("bad", "process_away")
    assert away.means.startswith("Some files are temporarily unreadable.")
    assert [remedy.text for remedy in unreadable.do] == [away.do[0].text]


def test_identical_reports_from_one_host_are_deduplicated() -> None:
    repeats = NoticeDeduplicator()

    def is_told(reporter: str, at: float, seconds: int) -> bool:
        text = f"Resolved after {seconds} s: The disk is full."
        return not repeats.check_duplicate(reporter, NoticeReport(1, at, "problem_ended", "", text))

    assert is_told("n1", 0, 10)
    assert not is_told("n1/2", 4, 15)
    assert is_told("n2", 4, 15), "another host"
    assert is_told("n1/2", 30, 5), "it has happened again"
    assert not is_told("n1", 31, 5)


def test_a_rejection_names_the_host_of_a_process() -> None:
    told = describe_faults({"n3/2": "n3/2: refused the connection."}, ["n2"])
    assert told == "n3 (process 2): refused the connection; n2: no answer"
