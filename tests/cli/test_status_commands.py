"""Tests of the subcommands that show how a cluster is: status, doctor, where, watch and wait."""

import json
from typing import Any

import pytest

from dynamo.cli.health import Diagnosis
from dynamo.cli.rollout.nodes import Nodes
from dynamo.cli.support.session import Session
from dynamo.client.login import Login, store_login
from dynamo.client.node_client import Timing
from dynamo.config.client_certificates import derive_client_ca_pems
from tests.support.replies import complete_reply
from tests.support.scripted_node import FakeTime, Reply, ScriptedNode, member, problem, run_command
from tests.support.tolerances import TOLERANCE_TEXTS

AWAY = {
    "code": "node_away",
    "severity": "warn",
    "since": "2027-01-15T07:59:19Z",
    "about": "n3",
    "says": "n3 is down. All data is still available.",
    "means": "412 hints are stored for it on n1.",
    "do": [{"text": "Start n3 again.", "command": ""}, {"text": "Or:", "command": "remove n3"}],
}
SHORT = {**AWAY, "code": "copies_missing", "about": "n1", "says": "Copies are missing.", "do": []}
BAD = {**SHORT, "code": "disk_full", "severity": "bad", "says": "The disk of n1 is full."}
NOTE = {**SHORT, "code": "joining", "severity": "note", "says": "n4 is joining."}


def make_trouble(store: ScriptedNode) -> None:
    """Let n3 be away."""
    store.members[0] |= {"version": "1.0.0", "disk": {"size": 1000, "free": 700}, "hints": 412}
    store.members += [
        member("n2", api=store.members[0]["api"], version=None),
        member("n3", liveness="dead", zone="z3", version=None),
    ]
    store.problems = [SHORT, AWAY]


@pytest.mark.parametrize(
    ("problems", "status"), [([], 0), ([NOTE], 0), ([NOTE, AWAY], 10), ([AWAY, BAD], 11)]
)
@pytest.mark.parametrize(
    "verb", [["status"], ["status", "--json"], ["doctor"], ["doctor", "--json"]]
)
def test_exit_status_reflects_severity(
    store: ScriptedNode, verb: list[str], problems: list[Any], status: int
) -> None:
    store.problems = problems
    assert run_command(*verb, url=store.url).exit_code == status


def test_status_shows_who_is_down_and_what_to_do(store: ScriptedNode) -> None:
    make_trouble(store)
    assert run_command("status", url=store.url).stdout == (
        "demo: n3 is down. All data is still available.\n"
        "NODE  ZONE  STATE          DISK  REPLICAS  HINTS  VERSION  PING  SYNC  P99\n"
        "n3    z3    down for 41 s     –     8,160      –  –           –     –    –\n"
        "n1 and n2 are healthy (--all lists all nodes)\n"
        "Last backup: none recorded.\n"
        "What to do:\n"
        "  Start n3 again.\n"
        "  Or:\n"
        "    remove n3\n"
    )


@pytest.mark.parametrize(("tolerance", "text"), TOLERANCE_TEXTS)
def test_status_says_how_many_nodes_may_stop(store: ScriptedNode, tolerance, text: str) -> None:
    report = {"problems": [], "tolerance": tolerance, "nodes": []}
    store.prepare("GET /v1/cluster/health", Reply(200, report))
    assert run_command("status", url=store.url).stdout.splitlines()[1] == text


def test_status_shows_the_tolerated_failures_and_the_automatic_rebuild(store: ScriptedNode) -> None:
    """Each node counts down by itself, but the countdown is shown once."""
    store.members.append(member("n2", api=store.members[0]["api"]))
    due = {**NOTE, "code": "rebuild_due", "about": "cluster", "says": "It begins in 9 s."}
    tolerance = {"durability": 1, "availability": 0}
    nodes = [{"name": "n2", "state": "unreachable"}]
    report = {"problems": [AWAY, due], "tolerance": tolerance, "nodes": nodes}
    store.prepare("GET /v1/cluster/health", Reply(200, report))
    store.problems = [{**due, "says": "It begins in 8 s."}]
    lines = run_command("status", url=store.url).stdout.splitlines()
    assert lines[1] == "Requests may fail if a node stops. Data survives the loss of 1 node."
    assert [line for line in lines if "begins" in line] == ["It begins in 9 s."]
    assert lines[-1] == "`dynamo doctor` shows 1 more."


def test_status_names_each_setting_that_differs(store: ScriptedNode) -> None:
    says = "The setting replication.w differs: quorum on n1; 1 on n2."
    store.problems = [{**NOTE, "code": "setting_differs", "about": "replication.w", "says": says}]
    result = run_command("status", url=store.url)
    assert (result.exit_code, result.stdout.splitlines()[0]) == (0, "demo: Healthy.")
    assert says in result.stdout


def test_status_shows_a_dash_for_unknown_values(store: ScriptedNode) -> None:
    make_trouble(store)
    lines = run_command("status", "--all", url=store.url).stdout.splitlines()
    assert lines[2].split() == ["n1", "z1", "healthy", "30", "%", "8,160", "412", "1.0.0", *"–––"]
    assert lines[3].split() == ["n2", "z1", "healthy", "–", "8,160", *"–––––"]


def test_members_are_asked_for_their_own_problems(store: ScriptedNode) -> None:
    """The command may reach a member that the queried node cannot."""
    store.unreachable.add("n2")
    store.members.append(member("n2", api=store.members[0]["api"]))
    own = {**BAD, "about": "n2", "says": "The disk of n2 is full."}
    others = {**AWAY, "about": "n1", "says": "n1 is down."}
    store.prepare("GET /v1/problems", Reply(200, {"problems": [own, others]}))
    result = run_command("status", url=store.url)
    assert result.exit_code == 11
    assert result.stdout.startswith("demo: The disk of n2 is full.\n")
    assert "n1 is down" not in result.stdout


@pytest.mark.parametrize(
    ("args", "path"),
    [
        (["status"], "/v1/cluster"),
        (["doctor"], "/v1/cluster/health"),
        (["wait"], "/v1/cluster"),
        (["where", "photos/cat"], "/v1/ring/photos/cat"),
        (["ls"], "/v1/buckets"),
        (["ls", "photos/"], "/v1/buckets/photos/objects"),
        (["bucket", "ls"], "/v1/buckets"),
        (["ring", "plan", "--join", "n4"], "/v1/ring/plan"),
    ],
)
def test_json_prints_the_raw_response(store: ScriptedNode, args: list[str], path: str) -> None:
    document = complete_reply("GET", path, {"replicas": [{"versions": [{}]}], "new": "ä"})
    told = json.dumps(document, ensure_ascii=False, separators=(" ,", " :")).encode()
    told = told.removesuffix(b"}") + b', "x": 1.50 }'
    store.prepare(f"GET {path}", Reply(200, told))
    result = run_command(*args, "--json", url=store.url)
    assert (result.exit_code, result.stdout_bytes) == (0, told + b"\n")


def test_control_characters_do_not_reach_the_terminal(store: ScriptedNode) -> None:
    store.fill({"\x1b[2J": b"", "a\nb": b"", "\u202egpj.exe": b""})
    output = run_command("ls", "photos/", url=store.url).stdout
    assert "\x1b" not in output
    assert "\u202e" not in output
    assert len(output.splitlines()) == 3


def replica(name: str, **changes: Any) -> dict[str, Any]:
    version = {"id": "n1.1", "modified": "2027-01-15T07:37:00Z", "size": 3_400_000, "etag": "x"}
    told = {"name": name, "liveness": "alive", "versions": [version], "context": {"n1": 1}}
    return {**told, "hint_for": [], **changes}


def test_where_shows_each_replica(store: ScriptedNode) -> None:
    old = {**replica("n4")["versions"][0], "modified": "2027-01-14T07:37:00Z"}
    replicas = [
        replica("n1"),
        replica("n4", versions=[old]),
        replica("n3", liveness="dead", versions=[], context={}, error="gave no answer in time"),
        replica("n5", hint_for=["n3"]),
    ]
    told = {"preference": ["n1", "n4", "n3"], "stand_ins": ["n5"], "replicas": replicas}
    store.prepare("GET /v1/ring/photos/cat", Reply(200, told))
    assert run_command("where", "photos/cat", url=store.url).stdout == (
        "REPLICA  NODE  STATE   FILE\n"
        "1        n1    has it  3.4 MB  today 07:37:00\n"
        "2        n4    stale   3.4 MB  2027-01-14 07:37:00\n"
        "3        n3    down    n5 keeps a hint for it\n"
        "+        n5    has it  3.4 MB  today 07:37:00\n"
    )


@pytest.mark.parametrize(
    ("context", "text"), [({}, "There is no photos/cat."), ({"n1": 2}, "photos/cat was deleted.")]
)
def test_where_knows_deleted_files(store: ScriptedNode, context: dict[str, int], text: str) -> None:
    told = {"preference": ["n1"], "replicas": [replica("n1", versions=[], context=context)]}
    store.prepare("GET /v1/ring/photos/cat", Reply(200, told))
    result = run_command("where", "photos/cat", url=store.url)
    assert (result.exit_code, result.stderr) == (3, text + "\n")


def test_wait_ends_when_nothing_is_left_to_do(store: ScriptedNode) -> None:
    def cluster(change: Any = None, **n2: Any) -> Reply:
        members = [store.members[0], member("n2", api=store.members[0]["api"], **n2)]
        return Reply(200, {**store.cluster, "members": members, "change": change})

    moving = {"joining": ["n3"], "leaving": [], "partitions_left": 310, "seconds_left": 36.1}
    store.prepare(
        "GET /v1/cluster",
        cluster(liveness="left"),
        cluster(hints=3),
        cluster(refill={"partitions_left": 4}),
        cluster(moving),
        cluster(),
    )
    store.unreachable = {"n1", "n2"}
    starting = problem(503, "", "It asks the other members.")
    # The first two checks look for the cause of the hints.
    store.prepare("GET /readyz", *[Reply(200)] * 3, starting, Reply(200))
    time = FakeTime()
    result = run_command("wait", url=store.url, time=time)
    assert (result.exit_code, len(time.slept)) == (0, 5)
    assert result.stderr == "n2 is down.\nAll nodes are healthy.\n"


def test_wait_does_not_wait_for_hints_that_are_newer_than_itself(store: ScriptedNode) -> None:
    """In a busy cluster, some node always has hints because an answer was late."""

    def cluster(*hints: int) -> Reply:
        members = [
            member(f"n{number}", api=store.members[0]["api"], hints=count)
            for number, count in enumerate(hints, 1)
        ]
        return Reply(200, {**store.cluster, "members": members})

    store.prepare("GET /v1/cluster", cluster(9, 9), cluster(0, 5), cluster(3, 1), cluster(4, 0))
    time = FakeTime()
    result = run_command("wait", "--timeout", "60", url=store.url, time=time)
    assert (result.exit_code, len(time.slept)) == (0, 3)


@pytest.mark.long
def test_wait_reports_pending_work_on_timeout(store: ScriptedNode) -> None:
    store.members += [
        member("n2", liveness="dead"),
        member("n3", hints=96),
        member("n4", liveness="left", partitions=0),
    ]
    time = FakeTime()
    result = run_command("wait", "--timeout", "60", url=store.url, time=time)
    assert result.exit_code == 1
    last = "The cluster is not healthy after 60 s. n2 is down. n3 holds 96 hints for other nodes."
    assert result.stderr.splitlines()[-1] == last
    assert sum(time.slept) == 60


def test_wait_waits_for_a_new_node_to_write_its_certificate_authority(store, tmp_path, monkeypatch):
    path = tmp_path / "ca.pem"
    monkeypatch.setenv("DYNAMO_CA", str(path))
    result = run_command("wait", "--timeout", "5", url=store.url)
    assert (result.exit_code, f"{path} cannot be read" in result.stderr) == (2, True)

    class StartingNode(FakeTime):
        @property
        def timing(self):
            pem = derive_client_ca_pems(["secret"], "demo")
            return Timing(super().timing.now, lambda _: path.write_bytes(pem), super().timing.wall)

    assert run_command("wait", url=store.url, time=StartingNode()).exit_code == 0


def test_wait_notices_a_killed_node_before_the_others_do(store: ScriptedNode) -> None:
    store.members.append(member("n2", api="127.0.0.1:1"))
    store.unreachable.add("n2")
    result = run_command("wait", "--timeout", "1", url=store.url)
    assert (result.exit_code, "n2 is not ready. It is not running." in result.stderr) == (1, True)


def test_wait_ends_immediately_if_the_user_may_not_see_the_members(store: ScriptedNode) -> None:
    store.prepare("GET /v1/cluster", problem(403, "no_credentials", "Nobody may do this."))
    result = run_command("wait", url=store.url)
    assert result.exit_code == 4
    assert result.stderr.startswith("Nobody may do this.")


def test_wait_retries_while_no_node_responds() -> None:
    time = FakeTime()
    result = run_command("wait", "--timeout", "5", url="127.0.0.1:1", time=time)
    assert result.exit_code == 1
    assert sum(time.slept) == 5


def event(number: int) -> dict[str, Any]:
    return {
        "at": f"2027-01-15T07:00:0{number}.000Z",
        "node": "n3",
        "kind": "x",
        "text": f"{number}!",
    }


def test_watch_prints_each_event_once_and_continues(store: ScriptedNode) -> None:
    def stream(*numbers: int) -> Reply:
        lines = [b"event: hello\ndata: {}\n\n:\n\n"]
        for number in numbers:
            told = json.dumps(event(number), separators=(",", ":"))
            lines.append(f"id: a.{number}\nevent: happened\ndata: {told}\n\n".encode())
        return Reply(200, b"".join(lines))

    def past(*numbers: int) -> Reply:
        return Reply(200, {"events": [event(number) for number in numbers]})

    gone = problem(403, "no_right", "No more.")
    # The second answer comes from another node, which also has an older event.
    store.prepare("GET /v1/events", stream(3), past(2, 1), stream(5), past(4, 3, 2, 1, 0), gone)
    result = run_command("watch", url=store.url)
    assert result.exit_code == 4
    assert result.stdout == "".join(f"today 07:00:0{n}  {n}!\n" for n in (1, 2, 3, 4, 5))


def test_watch_asks_for_the_events_that_a_stream_leaves_out(store: ScriptedNode) -> None:
    """A node does that just when a member is gone, so the end of a removal would be missing."""
    pasts = [Reply(200, {"events": [event(n) for n in numbers]}) for numbers in ((1,), (2, 1))]
    stream = Reply(200, b"event: reset\ndata: {}\n\n")
    store.prepare("GET /v1/events", stream, *pasts, problem(403, "no_right", "No more."))
    assert run_command("watch", url=store.url).stdout == "today 07:00:01  1!\ntoday 07:00:02  2!\n"


@pytest.mark.parametrize(
    ("version", "options", "is_shown"),
    [
        ("1.0.0", (), False),
        (None, (), False),
        ("1.0.0", ("--rollback",), True),
        ("0.13.0", (), True),
    ],
)
def test_the_doctor_reports_on_rollbacks_on_request_or_in_a_mixed_cluster(
    store: ScriptedNode, version, options, is_shown
) -> None:
    store.members = [member("n1", version="1.0.0"), member("n2", version=version)]
    report = {"oldest_release": "0.13.0", "obstacles": [], "unchecked": {}, "notes": []}
    store.prepare("GET /v1/rollback", Reply(200, report))
    output = run_command("doctor", *options, url=store.url).stdout
    assert [text in output for text in ("Rollback:", "is 0.13.0")] == [is_shown] * 2
    assert run_command("doctor", "--rollback", "--json", url=store.url).exit_code == 2


def test_the_doctor_gives_no_advice_for_a_release_that_no_rollback_reaches(
    store: ScriptedNode,
) -> None:
    obstacles = [
        {"needs": needs, "nodes": ["n1"], "reason": "A reason.", "remedy": remedy}
        for needs, remedy in (("2.0.0", "End it."), ("1.0.0", ""), ("0.4.0", "Purge buckets."))
    ]
    report = {"oldest_release": "2.0.0", "obstacles": obstacles, "unchecked": {}, "notes": []}
    store.prepare("GET /v1/rollback", Reply(200, report))
    output = run_command("doctor", "--rollback", url=store.url).stdout
    assert [text in output for text in ("End it.", "permanent", "Purge")] == [True, True, False]


def test_the_doctor_compares_clocks(store: ScriptedNode) -> None:
    time = FakeTime()
    assert "ok    The clock agrees with n1." in run_command("doctor", url=store.url).stdout
    time.slept.append(7.0)
    result = run_command("doctor", url=store.url, time=time)
    assert result.exit_code == 10
    assert "warn  The clock is 7 s ahead of that of n1." in result.stdout


def test_a_slow_problem_report_is_not_taken_for_clock_skew(store, monkeypatch) -> None:
    time = FakeTime()

    def find_slowly(*arguments):
        time.slept.append(7.0)
        return Diagnosis([])

    monkeypatch.setattr("dynamo.cli.commands.doctor.diagnose", find_slowly)
    assert "The clock agrees" in run_command("doctor", url=store.url, time=time).stdout


def test_the_doctor_also_works_without_a_node() -> None:
    result = run_command("doctor", url="127.0.0.1:1")
    assert result.exit_code == 1, "nothing is known about the files"
    assert "bad   No node responds at 127.0.0.1:1" in result.stdout
    assert "This machine" not in result.stdout, "nothing was found out about it"


def test_a_folder_that_does_not_exist_is_an_error_in_json_too(store: ScriptedNode) -> None:
    result = run_command("ls", "--json", "photos/nosuch", url=store.url)
    assert result.exit_code == 3


def test_ls_marks_files_that_cannot_be_read(store: ScriptedNode) -> None:
    lost = {"key": "cat.jpg", "size": 0, "etag": "", "modified": "1970-01-01T00:00:00.000Z"}
    told = {"objects": [{**lost, "unreadable": True}], "prefixes": [], "next": None}
    store.prepare("GET /v1/buckets/photos/objects", Reply(200, told))
    result = run_command("ls", "photos/", url=store.url)
    assert result.stdout.split() == ["cannot", "be", "read", "now", "cat.jpg"]


def test_problems_are_inferred_if_the_node_fails_to_list_them(store: ScriptedNode) -> None:
    for path in ("/v1/cluster/health", "/v1/problems"):
        store.prepare(f"GET {path}", problem(500, "internal_error", "It has failed."))
    assert "n1 failed to list its problems" in run_command("doctor", url=store.url).stdout
    store.members.append(member("n2", liveness="dead"))
    result = run_command("status", url=store.url)
    assert (result.exit_code, result.stdout.splitlines()[0]) == (10, "demo: n2 is down.")
    store.prepare("GET /readyz", Reply(503, {"detail": "1 of 2 needed nodes are up."}))
    result = run_command("status", url=store.url)
    assert result.exit_code == 11
    assert result.stdout.startswith("demo: n1 is not ready. 1 of 2 needed nodes are up.")


def test_status_reports_node_with_a_hung_sole_disk_as_unhealthy(store: ScriptedNode) -> None:
    store.members.append(member("n2"))
    store.problems = [{**SHORT, "code": "disk_hangs", "about": "n2"}]
    lines = run_command("status", url=store.url).stdout.splitlines()
    assert [line.split()[2:4] for line in lines if line.startswith("n2 ")] == [["disk", "hung"]]


def test_status_compares_latencies_of_a_slow_node_and_its_peers(store: ScriptedNode) -> None:
    store.members[0] |= {"round_trip": None, "sync": 0.0021, "p99": 0.31}
    store.members.append(member("n2", round_trip=0.28, sync=None, p99=1.24))
    store.problems = [SHORT, {**SHORT, "code": "node_slow", "about": "n2", "says": "n2 is slow."}]
    result = run_command("status", url=store.url)
    lines = [" ".join(line.split()) for line in result.stdout.splitlines()]
    assert (result.exit_code, lines[0]) == (10, "demo: n2 is slow.")
    assert lines[1].endswith("PING SYNC P99")
    assert lines[2].endswith("– 2.1 ms 310 ms")
    assert (lines[3].split()[2], lines[3][-14:]) == ("slow", "280 ms – 1.2 s")


@pytest.mark.parametrize("verb", ["status", "doctor"])
def test_advice_uses_the_address_that_works_for_the_user(store: ScriptedNode, verb: str) -> None:
    remedy = {"text": "Remove it.", "command": "dynamo ring remove n2 --node https://n1:8001"}
    texts = {"says": "n2 is down.", "means": "", "do": [remedy]}
    store.problems = [{"code": "node_away", "severity": "warn", "about": "n2", **texts}]
    assert f"remove n2 --node {store.url}\n" in run_command(verb, "--node", store.url).stdout
    store_login(Login(store.url))
    assert "dynamo ring remove n2\n" in run_command(verb).stdout


@pytest.mark.parametrize("verb", ["status", "doctor"])
def test_a_recovery_is_not_called_healthy(store: ScriptedNode, verb: str) -> None:
    store.members[0]["refill"] = {"partitions_left": 4}
    result = run_command(verb, url=store.url)
    assert result.exit_code == 0
    assert result.stdout.splitlines()[0].endswith("n1 is still recovering lost data.")


def test_wait_learns_of_a_hold_without_another_request(store: ScriptedNode) -> None:
    store.members[0]["hints"] = 1
    store.cluster["holds"] = ["The hold lasts."]
    assert "The hold lasts." in run_command("wait", "--timeout", "1", url=store.url).stderr
    assert {request.path for request in store.requests()} == {"/v1/cluster"}


@pytest.mark.parametrize(("code", "status"), [("seed_vetoed", 1), ("store_collision", 0)])
def test_wait_fails_for_a_vetoed_seed_but_a_rollout_goes_on(store, monkeypatch, code, status):
    says = "A veto keeps n1 apart from its seed."
    store.problems.append(
        {"code": code, "severity": "warn", "about": "n1", "says": says, "means": "", "do": []}
    )
    result = run_command("wait", "--timeout", "2", url=store.url)
    assert (result.exit_code, says in result.stderr) == (status, True)

    session = Session()
    session.login = Login(store.url)
    monkeypatch.setattr(Nodes, "open_session", lambda *_: session)
    assert Nodes("store", 8001, "", "").check_health(["store-0"], set()).wait_reason == ""
