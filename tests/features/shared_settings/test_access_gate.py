"""The decision of a new node without `access`, for each state of the members that it has met."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.config.inherited_access import AccessMarkerFiles
from dynamo.config.restart_request import is_restart_requested, take_restart_request
from dynamo.errors import NotReady
from dynamo.features.shared_settings.exchange import SettingsExchange
from dynamo.features.shared_settings.messages import SettingsReport
from dynamo.features.shared_settings.new_node import POLL_S, RETRY_S, WAIT_S, UndecidedAccessGate
from dynamo.kernel.membership.peer_health import PeerHealth
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.wire.protocol import SPEAKS
from dynamo.runtime.worker_threads import run_inline
from tests.support.disk import now
from tests.support.logs import hearing
from tests.support.stub_members import BIRTH, StubView, refuse

OTHER_BIRTH = BIRTH + 1
UNDECIDED = ""
UNKNOWN = None
"""The mode of a member that has not sent its settings."""


class NewNode:
    """The gate of a node whose layout has these hosts. It has met none of them yet."""

    def __init__(self, data_dir, hosts=("n1", "n2", "n3"), *, name="n1", own_birth=0):
        self.view = StubView(*hosts, name=name)
        self.view.peers.by_name.clear()
        self.ring_watchers = []
        self.view.watch_ring = self.ring_watchers.append
        self.clock = self.view.clock
        table = SimpleNamespace(keys={}, first_key=None)
        self.keys = SimpleNamespace(table=table, has_admin_token=False)
        self.reporter = SimpleNamespace(access=self, build=SettingsReport)
        self.exchange = SettingsExchange(self.reporter, self.view, self.clock)
        self.markers = AccessMarkerFiles(data_dir)
        self.markers.undecided_file.write_bytes(b"%d\n" % own_birth)
        self.gate = UndecidedAccessGate(self.exchange, self.markers, own_birth, run_inline)

    def meet(self, name, mode, **hello):
        """Complete a handshake with a member, and ask for its settings."""
        report = SettingsReport({"access": mode} if mode else {"replication.n": 3})
        self.view.responders[name] = refuse if mode is UNKNOWN else lambda read: report
        peer = self.view.add_peer(name, **hello)
        self.exchange.refresh()
        self.clock.advance(0)
        return peer

    def hear_of(self, name, failure=""):
        """Learn of a member by gossip, without a handshake."""
        peer = self.view.add_peer(name)
        peer.health = PeerHealth.HANDSHAKING
        peer.failure = failure

    def start(self):
        self.gate.start()
        self.clock.advance(0)

    def set_layout(self, *hosts, birth=BIRTH):
        members = tuple(map(RingMember, hosts))
        self.view.layout = replace(self.view.layout, members=members, birth=birth)
        for watcher in self.ring_watchers:
            watcher()
        self.clock.advance(0)

    def request(self, needs="read"):
        """Return None if a request passes at once, and otherwise its wait."""
        wait = self.gate.check(SimpleNamespace(description=SimpleNamespace(needs=needs)), {})
        return wait and Deferred.fromCoroutine(wait)

    def describe(self):
        """Return what clients and the next start of the node would find."""
        if self.markers.needs_keys():
            return "keys"
        if (wait := self.request()) is not None:
            wait.addErrback(lambda failure: failure.trap(NotReady))
            return "closed"
        return "open" if self.markers.read_undecided() is None else "open for now"


@pytest.fixture
def node(tmp_path):
    return NewNode(tmp_path)


@pytest.fixture
def founder(tmp_path):
    """Return a node that has bootstrapped a cluster alone."""
    return NewNode(tmp_path, ["n1"], own_birth=BIRTH)


@pytest.mark.parametrize(
    ("modes", "has_token", "state"),
    [
        ([], False, "open for now"),
        ([], True, "closed"),
        ([UNKNOWN], False, "closed"),
        (["open", UNKNOWN], False, "closed"),
        ([UNDECIDED, UNKNOWN], False, "closed"),
        (["keys", UNKNOWN], False, "keys"),
        (["open", "keys"], False, "keys"),
        (["open"], True, "open"),
        ([UNDECIDED], False, "open for now"),
        ([UNDECIDED], True, "closed"),
        ([UNDECIDED, UNDECIDED], True, "open"),
    ],
)
def test_a_node_is_closed_while_any_member_may_require_keys(node, modes, has_token, state):
    node.keys.has_admin_token = has_token
    for name, mode in zip(("n2", "n3"), modes, strict=False):
        node.meet(name, mode)
    node.start()
    assert node.describe() == state
    assert node.reporter.is_access_known == (state == "open")
    assert is_restart_requested(node.markers.data_dir) == (state == "keys")


@pytest.mark.parametrize("field", ["keys", "first_key"])
def test_keys_from_members_that_are_down_close_the_node(node, field):
    setattr(node.keys.table, field, {"root": "secret"})
    assert node.describe() == "closed"


def test_a_refused_member_closes_the_node_until_another_reports(node):
    node.view.add_peer("n2")
    node.view.mark_down("n2")
    assert node.describe() == "open for now"
    node.view.protocol.older["n2"] = SPEAKS[0] - 1
    node.start()
    assert node.describe() == "closed"
    node.meet("n3", "open")
    assert node.describe() == "open"


def test_a_node_without_a_layout_is_no_founder(node):
    node.view.layout = Layout()
    node.view.joined = False
    node.meet("n2", "keys")
    node.start()
    assert node.describe() == "keys"


def test_a_node_decides_to_stay_open_only_once_it_has_joined(node):
    node.view.joined = False
    node.keys.has_admin_token = True
    node.meet("n2", "open")
    node.start()
    assert node.describe() == "open for now"
    node.view.joined = True
    node.clock.advance(RETRY_S)
    assert node.describe() == "open"


def test_the_decision_to_stay_open_is_final(node):
    node.start()
    node.meet("n2", "open")
    node.meet("n3", "keys")
    node.meet("n4", UNKNOWN)
    assert node.describe() == "open"
    assert not list(node.gate.problems())


def test_the_decision_for_keys_is_final_and_asks_for_one_restart(node):
    node.start()
    node.meet("n2", "keys")
    assert take_restart_request(node.markers.data_dir)
    node.view.mark_down("n2")
    node.meet("n3", "open")
    node.clock.advance(RETRY_S)
    assert not is_restart_requested(node.markers.data_dir)
    with pytest.raises(NotReady, match="is restarting"):
        now(node.request())


@pytest.mark.parametrize(
    ("failure", "has_token", "state"),
    [("", False, "closed"), ("refused", False, "open"), ("refused", True, "closed")],
)
def test_a_member_whose_handshake_fails_counts_only_if_it_may_have_supplied_keys(
    node, failure, has_token, state
):
    node.keys.has_admin_token = has_token
    node.meet("n2", "open")
    node.hear_of("n3", failure)
    node.start()
    assert node.describe() == state


def test_a_member_counts_even_if_a_later_handshake_has_failed(node):
    node.meet("n2", "keys").failure = "timed out"
    node.start()
    assert node.describe() == "keys"


@pytest.mark.parametrize(
    ("mode", "birth", "state"),
    [
        ("keys", OTHER_BIRTH, "closed"),
        ("keys", 1, "closed"),
        (UNKNOWN, OTHER_BIRTH, "closed"),
        ("open", OTHER_BIRTH, "open for now"),
        ("keys", 0, "open for now"),
        ("keys", BIRTH, "open for now"),
    ],
)
def test_a_founder_closes_only_for_another_cluster_and_stays_ready(founder, mode, birth, state):
    assert founder.reporter.is_access_known
    founder.meet("n2", mode, birth=birth)
    founder.start()
    assert founder.describe() == state
    assert not list(founder.gate.problems())


def test_a_founder_stays_open_for_good_once_a_member_joins_it(founder):
    founder.start()
    founder.set_layout("n1", "n2")
    assert founder.describe() == "open"


def test_a_founder_ignores_the_mode_of_its_own_members(tmp_path):
    founder = NewNode(tmp_path, ["n1", "n2"], own_birth=BIRTH)
    founder.meet("n2", "keys", birth=OTHER_BIRTH)
    assert founder.describe() == "open for now"


def test_a_founder_requires_keys_once_it_adopts_the_layout_of_a_cluster_that_does(founder):
    founder.start()
    founder.meet("n2", "keys", birth=OTHER_BIRTH)
    founder.set_layout("n1", "n2", birth=OTHER_BIRTH)
    assert founder.describe() == "keys"


@pytest.mark.parametrize(
    ("has_own_token", "has_token", "state"),
    [(False, False, "open for now"), (False, True, "closed"), (True, True, "open for now")],
)
def test_a_founder_closes_if_keys_arrive_during_a_handshake(
    founder, has_own_token, has_token, state
):
    founder.keys.has_admin_token = has_own_token
    founder.start()
    founder.hear_of("n2")
    founder.keys.has_admin_token = has_token
    assert founder.describe() == state


def test_a_founder_that_starts_during_a_handshake_does_not_take_the_keys_for_its_own(founder):
    founder.hear_of("n2")
    founder.keys.has_admin_token = True
    assert founder.describe() == "closed"


@pytest.mark.parametrize(("name", "recorded_birth"), [("n1", BIRTH), ("n1/2", 0)])
def test_the_primary_process_records_the_cluster_that_it_has_bootstrapped(
    tmp_path, name, recorded_birth
):
    node = NewNode(tmp_path, ["n1", "n1/2"], name=name)
    node.start()
    assert node.markers.read_undecided() == recorded_birth
    node.meet("n2", "keys", birth=0)
    assert node.describe() == "open for now"


def test_a_request_waits_for_the_decision_unless_it_needs_no_key(node):
    node.hear_of("n2")
    assert node.request("nothing") is None
    assert node.request("greeting") is None
    wait = node.request()
    node.clock.advance(POLL_S)
    assert not wait.called
    node.meet("n2", "open")
    node.clock.advance(POLL_S)
    assert now(wait) is None


def test_a_request_waits_only_for_a_limited_time(node):
    node.hear_of("n2")
    wait = node.request()
    node.clock.advance(WAIT_S)
    with pytest.raises(NotReady, match="waits for a member"):
        now(wait)


def test_a_closed_node_that_has_joined_is_not_ready(node):
    assert not list(node.gate.problems())
    node.hear_of("n2")
    (problem,) = node.gate.problems()
    assert (problem.code, problem.severity, problem.about) == ("access_undecided", "warn", "n1")
    assert problem.stops
    assert "waits for a member" in problem.says
    assert problem.means == "n1 serves no clients meanwhile."
    assert len(problem.do) == 1
    node.view.joined = False
    assert not list(node.gate.problems())


@pytest.mark.parametrize(("name", "warning_count"), [("n1", 1), ("n1/2", 0)])
def test_a_node_that_cannot_record_its_decision_stays_closed_and_tries_again(
    tmp_path, name, warning_count
):
    node = NewNode(tmp_path, name=name)
    node.view.joined = False
    node.markers.keys_file.mkdir()
    node.meet("n2", "keys")
    events = []
    with hearing(events.append):
        node.start()
        assert len(events) == warning_count
        (problem,) = node.gate.problems()
        assert "It cannot write" in problem.means
        assert not is_restart_requested(tmp_path)
        node.view.mark_down("n2")
        node.markers.keys_file.rmdir()
        node.clock.advance(RETRY_S)
    assert node.markers.needs_keys()
    assert is_restart_requested(tmp_path)
    assert ["access: keys" in event["log_format"] for event in events] == [True] * warning_count
