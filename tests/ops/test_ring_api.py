"""The HTTP API for ring changes: plans, and requests to leave or to remove a member."""

import json
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.api.model import Liveness, Moving, Progress
from dynamo.errors import NoSuchMember, NotReady, OperationRefused
from dynamo.http.site import site
from dynamo.kernel.interfaces import MemberStatus, RingChangeStatus
from dynamo.kernel.model.receipts import TransferReceipt
from dynamo.kernel.ring.layout.change_plan import DataUsage, ReceiveRates, estimate_change
from dynamo.kernel.ring.layout.layout import Layout, replace_host_members, without_members
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.ops.cluster.ring_api import RingApi, change_json
from tests.support.cluster import API_PORT
from tests.support.cluster_node import ScriptedVersions
from tests.support.http import Client, Response, logged_errors  # noqa: F401
from tests.support.s3 import S3Cluster
from tests.support.surveys import survey_of

PARTITIONS = 64
NAMES = "abcd"
OBJECTS, BYTES = 64_000, 48 * 10**6


class View:
    """The members a to d. All are healthy and report the same amount of data."""

    name = "a"
    protocol = ScriptedVersions()
    second_ring: Ring | None = None

    def __init__(self) -> None:
        self.ring = Ring([RingMember(n, "z1") for n in NAMES], PARTITIONS, 3)
        self.layout = Layout(7, 1, self.ring.members)
        self.words: dict[str, Liveness] = dict.fromkeys(NAMES, "alive")
        self.joiners: dict[str, RingMember] = {}
        self.refilled: tuple[str, ...] = ()
        self.says = dict.fromkeys(NAMES, (OBJECTS, BYTES))
        self.refreshed = 0

    def is_healthy(self, name: str) -> bool:
        return self.words.get(name) == "alive"

    async def refresh(self) -> None:
        self.refreshed += 1

    def members(self) -> list[MemberStatus]:
        members = {m.name: m for m in self.ring.members} | self.joiners
        return [self._status(members[name]) for name in sorted(members)]

    def _status(self, member: RingMember) -> MemberStatus:
        joins = member.name in self.joiners
        objects, size = self.says.get(member.name, (0, 0))
        progress = Progress(0, 9, 0, 0.0, None) if member.name in self.refilled else None
        return MemberStatus(
            name=member.name,
            api="",
            cluster="",
            zone=member.zone,
            weight=member.weight,
            liveness=self.words.get(member.name, "alive"),
            role="joining" if joins else "active",
            incarnation=1,
            objects=objects,
            bytes=size,
            hints=0,
            refill=progress,
        )


class Changer:
    """The port that changes the ring. It records each call, and raises `fails`."""

    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.fails: Exception | None = None
        self.behind = ""
        self.missing_votes = ""
        self.layouts = self

    def acked_layout(self, name: str) -> int:
        return 0 if name in self.behind else 99

    def missing_members(self) -> list[str]:
        return []

    def waits_for(self) -> list[str]:
        return [f"{name} is late." for name in self.behind]

    def report_synced(self, receipt: TransferReceipt) -> None: ...

    async def leave(self, *, force: bool = False) -> Layout:
        return self._called("leave", force)

    async def cancel_leave(self) -> Layout:
        self._called("stay")
        return Layout(9, 1, (RingMember("a"),))

    async def remove(self, *hosts: str, force: bool = False) -> Layout:
        return self._called("remove", *hosts, force)

    async def find_missing_votes(self, action: str, hosts: list[str], force: bool) -> str:
        return self.missing_votes

    def can_drop_old_ring(self, layout: Layout, hosts: list[str]) -> bool:
        return False

    def _called(self, *call: Any) -> Layout:
        self.calls.append(call)
        if self.fails is not None:
            raise self.fails
        return Layout(8, 1, (RingMember("a"), RingMember("b")), (RingMember("a"),), True)


class Desk:
    """A client of the API. A plan is computed when the test calls `work`."""

    def __init__(self) -> None:
        self.view, self.changer = View(), Changer()
        self.underway = RingChangeStatus()
        self.asked: list[tuple[Callable[[], Any], Deferred[Any]]] = []
        view: Any = self.view
        face = RingApi(view, self.changer, self, lambda: self.underway, self._in_thread, 3)
        self.api = face
        self.site = site(face.app, reactor=Clock(), wall_clock=lambda: 0.0, body_limit=100_000)
        self.client = Client(self.site)

    async def survey(self):
        down = [name for name in NAMES if not self.view.is_healthy(name)]
        return survey_of(self.view.ring, down)

    def _in_thread(self, call: Callable[[], Any]) -> Deferred[Any]:
        self.asked.append((call, Deferred()))
        return self.asked[-1][1]

    def work(self) -> None:
        call, answer = self.asked.pop(0)
        answer.callback(call())

    def plan(self, query: str) -> Response:
        """Ask for a plan, and compute it if the request was accepted."""
        already = len(self.client.responses())
        self.client.send(b"GET /v1/ring/plan?" + query.encode() + b" HTTP/1.1\r\nHost: n\r\n\r\n")
        if self.asked:
            assert len(self.client.responses()) == already
            self.work()
        return self.client.responses()[already]

    def post(self, path: str, body: bytes = b"") -> Response:
        return self.client.ask("POST", f"/v1/cluster/{path}", body)


HELD = {name: DataUsage(OBJECTS, BYTES) for name in NAMES}
RATES = ReceiveRates(2000, 32 * 2**20)


def expected(view: View, members: tuple[RingMember, ...], alive: str = "abcde", **more: Any) -> Any:
    given: dict[str, Any] = {"usage": HELD, "rates": RATES, "limit": 10**6, **more}
    return estimate_change(view.ring, members, alive=set(alive), **given)


@pytest.mark.parametrize(
    ("query", "member"),
    [
        ("join=e", RingMember("e", "z1", 1.0)),
        ("join=e&zone=z2&weight=1.5", RingMember("e", "z2", 1.5)),
        ("weight=b:2", RingMember("b", "z1", 2.0)),
        ("weight=b:0.25", RingMember("b", "z1", 0.25)),
        ("zone=b:z%202", RingMember("b", "z 2", 1.0)),
        ("leave=b", None),
    ],
)
def test_a_plan_lists_the_moves_to_the_next_ring(query: str, member: RingMember | None) -> None:
    """Sizes are those that the members report at that moment."""
    desk = Desk()
    told = desk.plan(query)
    members = desk.view.ring.members
    wanted = (
        replace_host_members(members, member)
        if member is not None
        else without_members(members, "b")
    )
    made = expected(desk.view, wanted)
    assert (told.status, desk.view.refreshed) == (200, 1)
    assert told.json() == {
        "moves": [
            {"partition": m.partition, "from": m.source, "to": m.target, "bytes": m.bytes}
            for m in made.moves
        ],
        "more": 0,
        "bytes": made.bytes,
        "lowest_copies": 3,
        "seconds": made.seconds,
        "moved_share": round(made.moved_share, 6),
        "ideal_share": round(made.ideal_share, 6),
        "moved_to_ideal": round(made.ratio, 3) if made.ratio is not None else None,
        "ring_version": {"now": desk.view.ring.version, "then": made.then},
        "why_not": None,
        "fragment_bytes": 0,
        "fragments_fit": True,
        "notes": [],
        "warnings": [],
        "fits": None,
        "loss": None,
    }
    assert made.moves
    assert made.bytes > 0


def test_a_plan_for_a_joining_node_uses_the_zone_and_weight_it_announces() -> None:
    """Gossip knows them before the node is in the ring."""
    desk = Desk()
    desk.view.joiners["e"] = RingMember("e", "z9", 2.0)
    told = desk.plan("join=e").json()
    wanted = (*desk.view.ring.members, RingMember("e", "z9", 2.0))
    assert told["ring_version"]["then"] == Ring(wanted, PARTITIONS, 3).version
    assert told["bytes"] == expected(desk.view, wanted).bytes


def test_a_plan_to_remove_a_dead_member_copies_only_from_the_others() -> None:
    """One copy is missing until the change ends, and another one is not complete."""
    desk = Desk()
    desk.view.words["d"] = "dead"
    desk.view.refilled = ("c",)
    desk.view.says |= {"c": (3, 3), "d": (0, 0)}
    told = desk.plan("remove=d").json()
    held = {name: HELD[name] for name in "ab"}
    made = expected(desk.view, desk.view.ring.members[:3], "abc", usage=held)
    assert {move["from"] for move in told["moves"]} == set("abc")
    assert (told["bytes"], told["seconds"]) == (made.bytes, made.seconds)
    assert (told["lowest_copies"], told["why_not"]) == (1, None)


@pytest.mark.parametrize(
    ("query", "state", "replicas", "is_warned"),
    [
        ("leave=a", "dead", 2, True),
        ("weight=a:2", "dead", 2, True),
        ("leave=a", "dead", 3, False),
        ("leave=a", "alive", 2, False),
        ("remove=d", "dead", 2, False),
    ],
)
def test_a_plan_warns_if_a_bucket_lacks_a_majority(query, state, replicas, is_warned) -> None:
    """A removal is the remedy, so it gets no such warning."""
    desk = Desk()
    desk.view.words["d"] = state
    desk.api.bytes_by_copies = lambda: {3: 0, replicas: 0}
    warnings = desk.plan(query).json()["warnings"]
    assert ["lack a majority" in warning for warning in warnings] == [True] * is_warned


def test_a_plan_reports_why_its_change_would_be_rejected() -> None:
    """The text is that of the refusal."""
    desk = Desk()
    told = desk.plan("remove=d").json()
    assert told["moves"]
    assert told["why_not"].startswith("d is up. Let it leave")
    assert desk.plan("leave=d").json()["why_not"] is None
    three = without_members(desk.view.ring.members, "d")
    desk.view.ring = Ring(three, PARTITIONS, 3)
    desk.view.layout = Layout(9, 1, desk.view.ring.members)
    assert "add a node first" in desk.plan("leave=c").json()["why_not"]


def test_a_plan_during_a_change_starts_from_the_next_ring() -> None:
    desk = Desk()
    members = desk.view.ring.members
    e, f = RingMember("e", "z1"), RingMember("f", "z1")
    desk.view.layout = Layout(8, 1, members, (*members, e), True)
    then = desk.plan("join=f").json()["ring_version"]["then"]
    assert then == Ring((*members, e, f), PARTITIONS, 3).version
    assert desk.plan("join=e").json()["code"] == "already_member"
    desk.view.layout = Layout(9, 1, members, (*members, e), False)
    assert "almost finished" in desk.plan("join=f").json()["why_not"]


def test_a_plan_needs_no_layout() -> None:
    """A cluster with a fixed list of members has only a ring."""
    desk = Desk()
    desk.view.layout = Layout()
    told = desk.plan("leave=b").json()
    wanted = without_members(desk.view.ring.members, "b")
    assert told["ring_version"]["then"] == Ring(wanted, PARTITIONS, 3).version


def test_the_number_of_listed_moves_can_be_limited() -> None:
    """The totals still cover all moves."""
    desk = Desk()
    whole, short = desk.plan("join=e").json(), desk.plan("join=e&limit=3").json()
    assert short["moves"] == whole["moves"][:3]
    assert short["more"] == len(whole["moves"]) - 3 > 0
    assert {**short, "moves": 0, "more": 0} == {**whole, "moves": 0, "more": 0}


def test_the_expected_time_follows_the_present_rate_of_transfers() -> None:
    """The rate is the average over the receiving nodes."""
    desk = Desk()
    rate: dict[str, Any] = {"partition": 1, "bytes": 5, "seconds_left": 1.0, "source": "a"}
    desk.underway = RingChangeStatus(
        transfers=(
            Moving(target="b", bytes_per_second=1000.0, **rate),
            Moving(target="b", bytes_per_second=3000.0, **rate),
            Moving(target="c", bytes_per_second=2000.0, **rate),
        )
    )
    told = desk.plan("join=e").json()
    assert told["seconds"] == pytest.approx(told["bytes"] / 3000, abs=0.1)


@pytest.mark.parametrize(
    ("query", "status", "code"),
    [
        ("", 400, "bad_parameter"),
        ("limit=5", 400, "bad_parameter"),
        ("join=e&leave=b", 400, "bad_parameter"),
        ("leave=b&leave=c", 400, "bad_parameter"),
        ("leave=b&weight=b:2", 400, "bad_parameter"),
        ("leave=", 400, "bad_parameter"),
        ("join=e&weight=0", 400, "bad_parameter"),
        ("join=e&weight=nan", 400, "bad_parameter"),
        ("join=e&weight=b:2", 400, "bad_parameter"),
        ("join=e&zone=", 400, "bad_parameter"),
        ("weight=b:-1", 400, "bad_parameter"),
        ("weight=b:1e400", 400, "bad_parameter"),
        ("weight=b", 400, "bad_parameter"),
        ("weight=:2", 400, "bad_parameter"),
        ("zone=b", 400, "bad_parameter"),
        ("join=e&limit=0", 400, "bad_parameter"),
        ("jion=e", 400, "bad_parameter"),
        ("leave=x", 404, "no_such_member"),
        ("remove=x", 404, "no_such_member"),
        ("weight=x:2", 404, "no_such_member"),
        ("zone=x:z2", 404, "no_such_member"),
        ("weight=x:y:2", 404, "no_such_member"),
        ("join=b", 409, "already_member"),
    ],
)
def test_a_bad_request_for_a_plan_is_rejected(query: str, status: int, code: str) -> None:
    desk = Desk()
    refused = desk.plan(query)
    assert (refused.status, refused.json()["code"]) == (status, code)
    assert refused.json()["detail"].endswith(".")


def test_only_one_plan_is_computed_at_a_time() -> None:
    """This holds even if the client has gone, because the computation cannot be stopped. Its
    failure is not logged."""
    desk = Desk()
    request = b"GET /v1/ring/plan?join=e HTTP/1.1\r\nHost: n\r\n\r\n"
    for fails in (False, True):
        first, second = Client(desk.site), Client(desk.site)
        first.send(request)
        first.vanish()
        busy = second.ask("GET", "/v1/ring/plan?join=f")
        assert (busy.status, busy.json()["code"]) == (503, "overloaded")
        assert busy.headers["retry-after"] == "1"
        if fails:
            desk.asked.pop()[1].errback(ValueError("nobody wants to know"))
        else:
            desk.work()
        assert desk.plan("join=f").status == 200


def test_a_path_below_that_of_plans_is_not_mistaken_for_a_plan() -> None:
    """A bucket may be named `plan`."""
    desk = Desk()
    assert desk.client.ask("GET", "/v1/ring/plan/key").json()["code"] == "no_such_route"
    assert desk.client.ask("POST", "/v1/ring/plan?join=e", b"").status == 405


# Leaving and removing.


@pytest.mark.parametrize(
    ("path", "body", "call"),
    [
        ("leave", b"", ("leave", False)),
        ("leave", b"{}", ("leave", False)),
        ("leave", b'{"force": true}', ("leave", True)),
        ("leave", b'{"force": false, "cancel": false}', ("leave", False)),
        ("leave", b'{"cancel": true}', ("stay",)),
        ("remove", b'{"name": "c"}', ("remove", "c", False)),
        ("remove", b'{"name": "c", "force": true}', ("remove", "c", True)),
    ],
)
def test_a_request_to_leave_or_remove_is_accepted(
    path: str, body: bytes, call: tuple[Any, ...]
) -> None:
    """The status is 202 because the change takes a while. The answer says where to follow it."""
    desk = Desk()
    begun = desk.post(path, body)
    assert (begun.status, desk.changer.calls) == (202, [call])
    told = begun.json()
    detail = told.pop("detail")
    stays = call == ("stay",)
    version, stage = (9, "steady") if stays else (8, "coming")
    assert told == {"status": "Success", "node": "a", "layout": version, "stage": stage}
    assert detail.startswith("c leaves" if path == "remove" else "a stays" if stays else "a s")
    assert "GET /v1/cluster" in detail


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("leave", b"{"),
        ("leave", b"[]"),
        ("leave", b"\xff"),
        ("leave", b'{"name": "a"}'),
        ("leave", b'{"force": 1}'),
        ("leave", b'{"force": true, "cancel": true}'),
        ("remove", b""),
        ("remove", b"{}"),
        ("remove", b'{"name": 3}'),
        ("remove", b'{"names": []}'),
        ("remove", b'{"names": "c"}'),
        ("remove", b'{"name": "c", "names": ["d"]}'),
        ("remove", b'{"name": "c", "cancel": true}'),
    ],
)
def test_a_bad_body_is_rejected(path: str, body: bytes) -> None:
    desk = Desk()
    refused = desk.post(path, body)
    assert (refused.status, refused.json()["code"]) == (400, "bad_body")
    assert desk.changer.calls == []


@pytest.mark.parametrize("path", ["leave?cancel=true", "remove?name=c"])
def test_options_in_the_query_are_rejected(path: str) -> None:
    """They belong in the body, and must not be ignored silently."""
    desk = Desk()
    refused = desk.post(path, b'{"name": "c"}' if path.startswith("remove") else b"")
    assert (refused.status, refused.json()["code"]) == (400, "bad_parameter")
    assert desk.changer.calls == []


def test_a_long_body_is_rejected() -> None:
    desk = Desk()
    refused = desk.post("remove", b'{"name": "%s"}' % (b"x" * 5000))
    assert (refused.status, desk.changer.calls) == (413, [])


@pytest.mark.parametrize("path", ["leave", "remove"])
@pytest.mark.parametrize(
    ("error", "status", "code"),
    [
        (OperationRefused("not_dead", "c is not dead."), 409, "not_dead"),
        (NoSuchMember("c"), 404, "no_such_member"),
        (NotReady("Two of five members agreed in time."), 503, "not_ready"),
    ],
)
def test_a_rejected_change_is_answered_with_the_reason(
    path: str, error: Exception, status: int, code: str
) -> None:
    desk = Desk()
    desk.changer.fails = error
    refused = desk.post(path, b'{"name": "c"}' if path == "remove" else b"")
    assert refused.status == status
    assert refused.json()["code"] == code
    assert refused.json()["detail"] == str(error)


@pytest.mark.parametrize("path", ["leave", "remove"])
def test_a_rejection_because_of_another_change_says_when_that_change_ends(path: str) -> None:
    """It also says what the other change waits for, if that is known."""
    desk = Desk()
    desk.changer.fails = OperationRefused("change_under_way", "c is still joining.")
    body = b'{"name": "c"}' if path == "remove" else b""
    assert desk.post(path, body).json()["detail"] == "c is still joining."
    members = desk.view.ring.members
    desk.view.layout = Layout(8, 1, members, members[1:], True)
    assert desk.post(path, body).json()["detail"] == "c is still joining."
    desk.changer.behind = "b"
    desk.underway = RingChangeStatus(seconds_left=41.7)
    refused = desk.post(path, body)
    assert (refused.status, refused.json()["code"]) == (409, "change_under_way")
    assert refused.json()["detail"] == (
        "c is still joining. b is late. The change in progress is expected to finish in 42 s."
    )


# The change under way.


def test_the_change_is_none_while_the_ring_is_steady() -> None:
    view: Any = View()
    assert change_json(view, Changer(), RingChangeStatus()) is None
    view.layout = Layout()
    assert change_json(view, Changer(), RingChangeStatus()) is None


def test_the_cluster_status_includes_the_change() -> None:
    s3 = S3Cluster(2, replication={"n": 1})

    def change() -> Any:
        return json.loads(s3.ask("GET", "/v1/cluster", port=API_PORT).body)["change"]

    assert change() is None
    s3.cluster.nodes["n1"].background.runner.pause("transfer")
    assert s3.ask("POST", "/v1/cluster/leave", at="n2", port=API_PORT).status == 202
    s3.cluster.pass_time(2)
    told = change()
    assert (told["stage"], told["leaving"]) == ("coming", ["n2"])
    assert "n1" in " ".join(told["waits_for"])


def test_the_status_of_a_change_has_its_members_delays_and_transfers() -> None:
    view: Any = View()
    changer = Changer()
    old, new = view.ring.members, (*view.ring.members[1:], RingMember("e"), RingMember("f"))
    view.layout = Layout(8, 1, old, new, True)
    changer.behind = "c"
    transfer = Moving(
        source="b", target="e", partition=9, bytes=512, bytes_per_second=128.5, seconds_left=None
    )
    underway = RingChangeStatus(
        waits_for=("Partition 3 waits for b.",),
        transfers=(transfer,),
        partitions_left=12,
        bytes=4096,
        seconds_left=3.5,
        records_verified=70,
        records_left=30,
        restart_reason="a has restarted",
        partitions_total=20,
        paused_by_operator=("f",),
    )
    told = msgspec.json.decode(msgspec.json.encode(change_json(view, changer, underway)))
    assert told == {
        "layout": 8,
        "stage": "coming",
        "joining": ["e", "f"],
        "leaving": ["a"],
        "regrouping": [],
        "waits_for": ["c is late.", "Partition 3 waits for b."],
        "missing": [],
        "transfers": [
            {
                "from": "b",
                "to": "e",
                "partition": 9,
                "bytes": 512,
                "bytes_per_second": 128.5,
                "seconds_left": None,
            }
        ],
        "partitions_left": 12,
        "bytes": 4096,
        "seconds_left": 3.5,
        "records_verified": 70,
        "records_left": 30,
        "restart_reason": "a has restarted",
        "partitions_total": 20,
        "paused": ["f"],
    }
    view.layout = Layout(9, 1, new, old, False)
    told = change_json(view, Changer(), RingChangeStatus())
    assert told is not None
    assert (told.stage, told.joining, told.leaving) == ("going", ["e", "f"], ["a"])
    assert told.waits_for == []


def test_the_removal_of_a_last_replica_needs_accept_loss() -> None:
    desk = Desk()
    desk.view.words.update(b="dead", c="dead", d="dead")
    assert "last copy" in desk.plan("remove=b").json()["loss"]
    refused = desk.post("remove", b'{"name": "b", "force": true}')
    assert (refused.status, refused.json()["code"], desk.changer.calls) == (409, "last_copies", [])
    assert desk.post("remove", b'{"name": "b", "accept_loss": true}').status == 202


def test_several_members_are_planned_and_removed_together() -> None:
    desk = Desk()
    desk.view.words.update(c="dead", d="dead")
    assert "Without c and d there are 2 members" in desk.plan("remove=c,d,c").json()["why_not"]
    assert desk.plan("remove=c,x").status == 404
    started = desk.post("remove", b'{"names": ["c", "d", "c"], "accept_loss": true}')
    assert (started.status, desk.changer.calls) == (202, [("remove", "c", "d", False)])
    assert started.json()["detail"].startswith("c and d leave the ring")


def test_members_that_may_share_the_only_copies_of_a_write_need_accept_loss() -> None:
    """The third owner is up, but may have missed that write."""
    desk = Desk()
    desk.view.words.update(c="dead", d="dead")
    behind = {name: {"awaits": ("c", "d")} for name in "ab"}

    async def survey():
        return survey_of(desk.view.ring, "cd", reported=behind)

    desk.survey = survey
    refused = desk.post("remove", b'{"names": ["c", "d"], "force": true}')
    assert (refused.status, refused.json()["code"], desk.changer.calls) == (409, "last_copies", [])


@pytest.mark.parametrize("path", ["leave", "remove"])
def test_a_change_that_lacks_votes_is_not_proposed(path: str) -> None:
    desk = Desk()
    desk.changer.missing_votes = "Start d."
    assert desk.plan(f"{path}=c").json()["missing_votes"] == "Start d."
    refused = desk.post(path, b'{"name": "c"}' if path == "remove" else b"")
    assert (refused.status, refused.json()["code"]) == (503, "too_few_votes")
    assert desk.changer.calls == []
