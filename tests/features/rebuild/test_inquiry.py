"""The facts that a node gathers before an eviction or a return."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import succeed

from dynamo.api.model import DiskSpace
from dynamo.features.disks.rules.changes import RESERVED_BYTES
from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.rules.scheme import CODE, parse_code_setting
from dynamo.features.rebuild.inquiry import (
    VOTE_TIMEOUT_S,
    EvictionPoller,
    forecast_return,
    observe_outage,
)
from dynamo.features.rebuild.messages import EvictionPoll, EvictionPollReply
from dynamo.features.rebuild.rules.decision import (
    EvictionPollResult,
    Outage,
    wait_reason,
)
from dynamo.features.rebuild.rules.fit import ReturningSpace
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.ring.capacity import HEADROOM_MAX
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.ring.layout.layout import without_members
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.kernel.wire.protocol import OLDEST, UNKNOWN
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.runtime.worker_threads import run_inline
from tests.support.stub_members import PARTITIONS, REFILL, StubView, hang

GIB = 1024**3
DISK = DiskSpace(100 * GIB, 40 * GIB)
PLAIN_BYTES = PARTITIONS * GIB
"""The logical size of the replicated files."""

CODED_BYTES = 16 * GIB
FOUR_HOSTS = ("n1", "n2", "n3", "n4")
SEVEN_HOSTS = (*FOUR_HOSTS, "n5", "n6", "n7")


class ObserverView(StubView):
    """The view of n1, with the gossip, the disks and the forecasts that an inquiry reads."""

    in_thread = staticmethod(run_inline)

    def __init__(self, *members):
        super().__init__(*members)
        self.identity.config = SimpleNamespace(node=SimpleNamespace(host="n1"))
        self.identity.disks = SimpleNamespace(entries=())
        self.identity.node_state = SimpleNamespace(has_all_data=True)
        self.identity.buckets = SimpleNamespace(
            by_id={}, live={}, copy_counts=lambda default: frozenset([default])
        )
        self.layouts.progress = SimpleNamespace(is_running=self.is_healthy)
        self.probe_outcomes = {}
        self.tcp_fallback = SimpleNamespace(
            probe=lambda record: succeed(self.probe_outcomes.get(record.name, "refused"))
        )
        self.coded_files = None
        self.last_copy_holders = set()
        self.statuses = {
            name: SimpleNamespace(
                name=name, disk=DISK, bytes=self.ring.partitions_owned(name) * GIB
            )
            for name in members
        }

    def members(self):
        return list(self.statuses.values())

    async def refresh(self): ...

    async def forecast(self):
        return self.coded_files

    async def survey(self):
        return self

    def describe_loss(self, names):
        assert names, "The survey needs a member."
        return " ".join(sorted(self.last_copy_holders.intersection(names)))

    def add_coded_files(self):
        """Add files in a 2+1 code. A member reports their size if it owns their records."""
        properties = BucketProperties().with_documents(1, {CODE: parse_code_setting("2+1").text})
        plan = CodePlan.make(Bucket("b", 1, False, properties=properties), 3, 1, self.ring)
        owned_bytes = {
            name: CODED_BYTES * self.ring.partitions_owned(name) // PARTITIONS
            for name in self.statuses
        }
        self.coded_files = CodedFilesForecast({plan: CODED_BYTES}, owned_bytes)
        for name, status in self.statuses.items():
            status.bytes += owned_bytes[name]

    def set_votes(self, names, *due):
        for name in names:
            self.responders[name] = lambda poll: EvictionPollReply(due)

    def collect(self, *units):
        env = SimpleNamespace(reactor=self.clock, in_thread=run_inline)
        kernel = SimpleNamespace(cluster=SimpleNamespace(view=self), env=env, redundancy=self)
        return self.run(EvictionPoller(kernel, self).collect(observe_outage(self), units, "why"))

    def collect_unanimously(self, *units):
        self.set_votes(self.layout.hosts, *units)
        return self.collect(*units)

    def forecast_return(self, *names):
        return self.run(forecast_return(self, self, observe_outage(self), names))


@pytest.fixture
def view():
    """Return the view of four hosts, of which n4 is down."""
    view = ObserverView(*FOUR_HOSTS)
    view.mark_down("n4")
    return view


def test_an_outage_lists_the_members_that_are_dead_stopped_or_unknown():
    view = ObserverView(*SEVEN_HOSTS)
    view.mark_down("n2")
    view.mark_down("n3", Liveness.LEFT)
    del view.peers.by_name["n4"]
    view.peers.by_name["n5"].info = None
    assert observe_outage(view) == Outage(
        layout=view.layout,
        ring=view.ring,
        copy_counts=frozenset([3]),
        down=frozenset(["n2", "n3", "n4"]),
    )


def test_an_outage_names_the_buckets_with_one_replica():
    view = ObserverView(*SEVEN_HOSTS)
    buckets = view.identity.buckets
    for name, copies in (("gone", 1), ("kept", 1), ("safe", 2)):
        buckets.by_id[name] = SimpleNamespace(name=name, properties=SimpleNamespace(n=copies))
    buckets.live = {"kept", "safe"}
    assert observe_outage(view).single_replica_buckets == ("gone (deleted)", "kept")


def test_a_faulty_disk_is_down_unless_it_has_the_primary_process():
    view = ObserverView("n1", "n1/2", "n2", "n2/2", "n3")
    disks = (HostDisk(0, 1, 0, fault="is read-only"), HostDisk(1, 1, 1, fault="is missing"))
    view.identity.disks.entries = disks
    view.add_peer("n2", disks=disks)
    assert observe_outage(view).down == {"n1/2", "n2/2"}


@pytest.mark.parametrize(
    ("stalls", "fault", "overloaded"),
    [("starved", "", {"n2/2"}), ("starved", "does not answer", set()), ("paused", "", set())],
)
def test_overload_explains_only_a_silent_disk_without_a_fault(stalls, fault, overloaded):
    view = ObserverView("n1", "n2", "n2/2", "n3")
    view.add_peer("n2", disks=(HostDisk(1, 1, 1, fault=fault),), speed=SpeedReport(stalls))
    view.mark_down("n2/2")
    outage = observe_outage(view)
    assert (outage.down, outage.overloaded) == ({"n2/2"}, overloaded)


def test_an_outage_lists_the_members_that_lack_data_or_an_upgrade(view):
    view.add_peer("n2", refill=REFILL)
    view.identity.node_state.has_all_data = False
    view.protocol.older = {"n2": OLDEST, "n3": OLDEST - 1, "n4": UNKNOWN}
    outage = observe_outage(view)
    assert (outage.recovering, outage.older) == ({"n1", "n2"}, {"n3"})


def test_an_evicted_member_waits_if_it_is_up_and_its_disk_works():
    view = ObserverView(*SEVEN_HOSTS, "n2/2")
    view.layout = view.layout.evict(["n2/2", "n3", "n4"]).switch_reads().finish()
    view.add_peer("n2", disks=(HostDisk(1, 1, 1, fault="is missing"),))
    view.mark_down("n4")
    assert observe_outage(view).waiting == {"n3"}


@pytest.mark.parametrize("due", [(), ("n6",), ("n5", "n7")])
def test_a_host_votes_only_for_units_that_are_all_due_there(due):
    view = ObserverView(*SEVEN_HOSTS)
    view.mark_down("n6")
    view.mark_down("n7")
    view.set_votes(["n1", "n2", "n3"], "n5", "n6", "n7")
    view.set_votes(["n4", "n5"], *due)
    assert view.collect("n6", "n7") == EvictionPollResult(votes=3)


def test_a_host_that_does_not_respond_in_time_does_not_vote(view):
    view.set_votes(["n1", "n2"], "n4")
    view.responders["n3"] = hang
    assert view.collect("n4") == EvictionPollResult(votes=2)
    assert view.clock.seconds() == VOTE_TIMEOUT_S
    assert view.sent == [(name, EvictionPoll("n1", "why")) for name in ("n1", "n2", "n3")]


def test_a_bare_majority_permits_an_eviction(view):
    findings = view.collect_unanimously("n4")
    assert (findings.votes, findings.silent, findings.loss) == (3, frozenset(), "")
    assert not wait_reason(observe_outage(view), ("n4",), findings)


def test_a_dead_host_is_silent_unless_it_refuses_connections_or_announced_its_stop():
    view = ObserverView(*SEVEN_HOSTS, "n8", "n9", "n9/2")
    for name in ("n6", "n7", "n9", "n9/2"):
        view.mark_down(name)
    view.mark_down("n8", Liveness.LEFT)
    view.probe_outcomes = dict.fromkeys(("n7", "n8", "n9", "n9/2"), "failed")
    assert view.collect_unanimously("n6").silent == {"n7", "n9"}


@pytest.mark.parametrize(("unit", "loss"), [("n4", "n4 n4/2"), ("n4/2", "n4/2"), ("n5", "")])
def test_the_loss_is_that_of_all_members_of_the_units(unit, loss):
    view = ObserverView(*FOUR_HOSTS, "n4/2")
    view.last_copy_holders = {"n3", "n4", "n4/2"}
    assert view.collect_unanimously(unit).loss == loss


@pytest.mark.parametrize("has_coded_files", [False, True])
def test_the_usage_is_that_of_the_fullest_remaining_disk(view, has_coded_files):
    old_bytes = view.statuses["n2"].bytes
    new_bytes = PLAIN_BYTES
    if has_coded_files:
        view.add_coded_files()
        new_ring = Ring(without_members(view.layout.members, "n4"), PARTITIONS, 3)
        old_bytes += view.coded_files.load(view.ring)["n2"]
        new_bytes += view.coded_files.load(new_ring)["n2"]
    view.statuses["n2"].disk = DiskSpace(100 * GIB, 20 * GIB)
    view.statuses["n3"].disk = None
    view.statuses["n4"].bytes = 0  # The last report of a member that is down does not count.
    space = old_bytes + 20 * GIB - HEADROOM_MAX - RESERVED_BYTES
    assert view.collect_unanimously("n4").usage == pytest.approx(new_bytes / space)


def test_the_usage_is_unknown_if_no_member_reports_its_disk(view):
    for status in view.members():
        status.disk = None
    assert view.collect_unanimously("n4").usage is None


def test_a_disk_without_any_capacity_overflows_with_the_first_byte():
    view = ObserverView(*FOUR_HOSTS)
    for status in view.members():
        status.disk = DiskSpace(100 * GIB, 0)
        status.bytes //= GIB
    assert view.collect_unanimously("n4").usage == PARTITIONS


def test_the_ring_after_an_eviction_keeps_its_replica_count():
    view = ObserverView("n1", "n2", "n3")
    view.ring = Ring(view.layout.members, PARTITIONS, 1)
    for name, status in view.statuses.items():
        status.bytes = view.ring.partitions_owned(name) * GIB
    view.statuses["n2"].disk = None
    space = view.statuses["n1"].bytes + DISK.free - HEADROOM_MAX - RESERVED_BYTES
    assert view.collect_unanimously("n3").usage == pytest.approx(PLAIN_BYTES / 2 / space)


@pytest.mark.parametrize("has_coded_files", [False, True])
def test_the_size_of_the_data_comes_from_the_members_that_have_all_of_theirs(view, has_coded_files):
    if has_coded_files:
        view.add_coded_files()
    view.add_peer("n3", refill=REFILL)
    view.statuses["n3"].bytes = 0
    view.statuses["n4"].bytes = 0
    forecast = view.forecast_return()
    assert (forecast.layout, forecast.ring) == (view.layout, view.ring)
    assert forecast.replicated_bytes == PLAIN_BYTES
    assert forecast.coded_files.size == (CODED_BYTES if has_coded_files else 0)


def test_an_empty_cluster_has_no_data(view):
    for status in view.members():
        status.bytes = 0
    assert view.forecast_return().replicated_bytes == 0


def test_a_returning_member_has_its_free_space_and_no_more_files_than_its_disk_holds(view):
    view.statuses["n1"].disk = DiskSpace(10 * GIB, 9 * GIB, "shared")
    view.statuses["n3"].disk = None
    assert view.forecast_return("n1", "n2", "n3", "n4").spaces == {
        "n1": ReturningSpace("shared", 9 * GIB - RESERVE_BYTES, GIB),
        "n2": ReturningSpace("n2", DISK.free - RESERVE_BYTES, view.statuses["n2"].bytes),
    }
    assert view.forecast_return("n2").spaces.keys() == {"n2"}
