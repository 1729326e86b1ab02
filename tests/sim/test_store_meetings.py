"""A stand-in yields without an operator, and stores that collide stay apart until one consents."""

import json
from itertools import permutations
from threading import Lock
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dynamo.cli_support.session import Session
from dynamo.client.login import NO_LOGIN
from dynamo.client.node_client import Timing
from dynamo.config.schema import BootstrapConfig
from dynamo.http.request import Request
from dynamo.kernel.model.merged_settings import read_settings
from dynamo.kernel.model.store_meeting import EARLY_S
from dynamo.sim.clients.http_client import request_bytes
from dynamo.sim.world.world import World
from tests.sim.test_cluster_merge import call
from tests.support.machine_fleet import MachineFleet
from tests.support.s3 import request_of
from tests.support.s3_commands import run_command, stream_response

ALL = (1, 2, 3)
TRIAL = 4
LOCK = {"versioning": "Enabled", "object-lock": "COMPLIANCE Years 7"}
long = pytest.mark.long


def make_fleet(count=4, bootstrap=True):
    machines = MachineFleet(1, count)
    for number, host in enumerate(machines.world.hosts.values(), 1):
        secret = "trial-secret" if number == TRIAL else "root-secret"
        config = BootstrapConfig(key_id="root", key_secret=secret, buckets=("docs",))
        host.config = replace(host.config, bootstrap=config) if bootstrap else host.config
    return machines


def node(machines, machine):
    return machines.world.node(f"n{machine}")


def send(machines, machine, method, path, body=None):
    content = b"" if body is None else json.dumps(body).encode()
    response = machines.send(machine, request_bytes(method.encode(), path.encode(), [], content))
    return response.status, json.loads(response.body or b"{}")


def is_ready(machines, machine):
    return machines.is_running(machine) and send(machines, machine, "GET", "/readyz")[0] == 200


def start(machines, members, seeds):
    for machine in members:
        machines.start(machine, seeds=seeds)
    machines.wait_until(lambda: all(is_ready(machines, m) for m in members), "Not ready")
    machines.world.run_for(1)


def configure(machines, machine, **documents):
    change = node(machines, machine).coordinator.change_documents("docs", lambda _: documents)
    machines.world.schedule.wait(change)


def settings_of(machines, machine):
    return read_settings(machines.view(machine).identity.buckets.get("docs").properties)


def digest_of(machines, machine):
    return machines.view(machine).identity.buckets.digest()


def find_collision(machines, machine):
    problems = call(machines, machine, "GET", "/v1/problems")["problems"]
    assert "other_cluster_contact" not in [problem["code"] for problem in problems]
    return next((problem for problem in problems if problem["code"] == "store_collision"), None)


def await_refusal(machines, *members):
    machines.wait_until(lambda: all(find_collision(machines, m) for m in members), "No refusal")


def make_stores(real=(1,), real_seeds=(), trial_is_older=False):
    """Return a running real store and a stopped trial machine, each with the file `docs/file`."""
    machines = make_fleet()
    for is_trial in (trial_is_older, not trial_is_older):
        members = (TRIAL,) if is_trial else real
        start(machines, members, () if is_trial else real_seeds)
        machines.put(members[0], "docs/file", b"trial" if is_trial else b"real")
        if is_trial:
            machines.put(TRIAL, "docs/own", b"own")
            machines.create_bucket(TRIAL, "docs", conflicts="latest", public="read")
            configure(machines, TRIAL, **LOCK)
            machines.put(TRIAL, "docs/locked", b"locked")
            machines.kill(TRIAL)
        else:
            configure(machines, 1, cors="[]")
    return machines


@pytest.mark.parametrize(
    ("real", "real_seeds", "trial_seeds", "trial_is_older"),
    [
        ((1,), (), (1,), True),
        pytest.param((1,), (), (1,), False, marks=long),
        pytest.param((1, 2, 3), (1, 2, 3, 4), (1, 2, 3, 4), True, marks=long),
    ],
)
def test_a_used_machine_is_refused_and_neither_store_changes(
    real, real_seeds, trial_seeds, trial_is_older
):
    machines = make_stores(real, real_seeds, trial_is_older)
    machines.start(TRIAL, seeds=trial_seeds)
    digests = [digest_of(machines, machine) for machine in (1, TRIAL)]
    for restarted in ((), real, (TRIAL,), (TRIAL, *real)):
        machines.kill(*restarted)
        for machine in restarted:
            machines.start(machine)
            assert not machines.world.run_until(lambda: machines.is_serving(TRIAL), 0.01, 12)
        assert not machines.world.run_until(lambda: machines.is_serving(TRIAL), 0.01, 3)
        await_refusal(machines, 1, TRIAL)
        assert [is_ready(machines, m) for m in (*real, TRIAL)] == [*[True] * len(real), False]
        assert [digest_of(machines, machine) for machine in (1, TRIAL)] == digests
        assert [member.name for member in machines.view(1).members()] == [f"n{m}" for m in real]
        assert machines.get(1, "docs/file").body == b"real"
        assert machines.get(TRIAL, "docs/file").status == 503
    for machine in (1, TRIAL):
        problem = json.dumps(find_collision(machines, machine))
        assert "the access key 'root', and the bucket 'docs'" in problem
        assert "--keep" not in problem
        assert "about 1 file. Its buckets: 'docs'." in problem


@long
def test_a_single_node_with_the_same_seeds_goes_on_after_restarts():
    machines = make_stores()
    machines.kill(1)
    start(machines, (1,), (1, TRIAL))
    machines.start(TRIAL, seeds=(1, TRIAL))
    await_refusal(machines, 1, TRIAL)
    for trial_seeds in ((1, TRIAL), ()):
        machines.kill(1, TRIAL)
        machines.start(TRIAL, seeds=trial_seeds)
        machines.world.run_for(30)
        start(machines, (1,), None)
        assert is_ready(machines, TRIAL) == (not trial_seeds)


@long
def test_a_newcomer_stops_serving_when_the_store_that_was_down_returns():
    machines = make_stores()
    machines.kill(1)
    start(machines, (TRIAL,), (1,))
    start(machines, (1,), None)
    await_refusal(machines, 1, TRIAL)
    assert [is_ready(machines, machine) for machine in (1, TRIAL)] == [True, False]


@long
def test_two_nodes_that_start_together_both_wait_until_one_is_emptied():
    machines = make_stores()
    machines.kill(1)
    for machine in (1, TRIAL):
        machines.start(machine, seeds=(1, TRIAL))
    await_refusal(machines, 1, TRIAL)
    machines.world.run_for(30)
    assert not is_ready(machines, 1)
    assert not is_ready(machines, TRIAL)
    machines.restore(TRIAL, None)
    machines.start(TRIAL)
    machines.await_health((1, TRIAL))
    assert machines.get(TRIAL, "docs/file").body == b"real"


@pytest.mark.parametrize("way_out", ["empty", "alone"])
def test_a_refusal_ends_when_the_newcomer_is_emptied_or_runs_alone(way_out):
    machines = make_stores()
    machines.start(TRIAL, seeds=(1,))
    await_refusal(machines, 1, TRIAL)
    machines.restore(TRIAL, None if way_out == "empty" else machines.snapshot(TRIAL))
    start(machines, (TRIAL,), (1,) if way_out == "empty" else ())
    machines.wait_until(lambda: not find_collision(machines, 1), "The problem stayed")
    assert machines.get(TRIAL, "docs/file").body == (b"real" if way_out == "empty" else b"trial")
    assert not find_collision(machines, TRIAL)


@long
@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_refusal_ends_when_the_cluster_that_has_refused_is_emptied(is_restarted):
    machines = make_fleet(3)
    start(machines, (1,), ())
    machines.put(1, "docs/real", b"real")
    machines.kill(1)
    start(machines, (2, 3), ALL)
    configure(machines, 2, cors="[]")
    machines.kill(2, 3)
    for host in machines.world.hosts.values():
        host.wall_clock.jump(EARLY_S)
    start(machines, (2, 3), ALL)
    machines.start(1, seeds=ALL)
    await_refusal(machines, 1)
    facts = find_collision(machines, 1)["means"]
    assert "n1 is 10 min old, and has about 1 file." in facts
    assert "n2 and n3 is 10 min old, and has about 0 files." in facts
    if is_restarted:
        machines.kill(1)
    for machine in (2, 3):
        machines.restore(machine, None)
    start(machines, (2, 3), ALL)
    if is_restarted:
        machines.start(1)
    machines.await_health(ALL)
    machines.world.run_for(15)
    assert machines.get(3, "docs/real").body == b"real"


@long
def test_members_that_have_just_joined_go_on_when_a_used_machine_answers_as_their_seed():
    machines = make_stores()
    start(machines, (2, 3), (1, TRIAL))
    machines.await_health(ALL)
    machines.kill(1)
    start(machines, (TRIAL,), ())
    await_refusal(machines, 2, 3)
    assert [machines.get(machine, "docs/file").body for machine in (2, 3)] == [b"real"] * 2
    assert "about 1 file (no answer from n1)" in find_collision(machines, 2)["means"]


@long
@pytest.mark.parametrize("real_seeds", [(), ALL], ids=str)
def test_a_used_cluster_that_starts_does_not_stop_a_single_node_that_serves(real_seeds):
    machines = make_stores()
    start(machines, (2, 3), (2, 3))
    machines.put(2, "docs/file", b"trial")
    machines.kill(*ALL)
    start(machines, (1,), real_seeds)
    machines.world.run_for(15)
    for machine in (2, 3):
        machines.start(machine, seeds=ALL)
    await_refusal(machines, *ALL)
    machines.world.run_for(10)
    assert [is_ready(machines, machine) for machine in ALL] == [True, False, False]


@long
@pytest.mark.parametrize("change", ["seeds", "clock"])
def test_a_new_store_yields_after_a_restart(change):
    machines = make_stores()
    machines.kill(1)
    machines.start(2, seeds=ALL)
    start(machines, (3,), (1, 2))
    machines.put(3, "docs/early", b"early")
    machines.world.run_for(2)
    machines.kill(2, 3)
    clock = machines.world.hosts["n3"].wall_clock
    if change == "clock":
        clock.jump(-3600)
    machines.start(3, seeds=ALL if change == "seeds" else None)
    machines.start(1)
    if change == "clock":  # Until it is corrected, the store may have any age.
        await_refusal(machines, 1)
        clock.jump(3600)
    machines.wait_until(lambda: "cors" in settings_of(machines, 3), "No merge")


@long
def test_all_processes_of_a_refused_host_wait():
    world = World(1, 2, settings={"cluster": {"partitions": 8}}, processes={"n2": 2})
    machines = MachineFleet(1, 2, world)
    world.start("n2/2")
    for machine in (1, 2):
        start(machines, (machine,), ())
        machines.create_bucket(machine, "docs")
        machines.put(machine, "docs/file", b"text")
    machines.wait_until(lambda: machines.view(2).layout.in_ring("n2/2"), "n2/2 did not join")
    for name in ("n2", "n2/2"):
        world.kill(name)
    machines.start(2, seeds=(1,))
    world.start("n2/2")
    await_refusal(machines, 1, 2)
    assert not world.run_until(lambda: world.node("n2/2").view.joined, 0.1, 15)
    call(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    views = [world.node(name).view for name in world.names]
    machines.wait_until(
        lambda: all(view.joined and len(view.ring.members) == 3 for view in views), "No merge"
    )


@long
def test_every_process_of_a_host_reports_a_collision():
    world = World(1, 2, settings={"cluster": {"partitions": 8}}, processes={"n1": 2})
    machines = MachineFleet(1, 2, world)
    world.start("n1/2")
    for machine in (1, 2):
        start(machines, (machine,), ())
        machines.create_bucket(machine, "docs")
        machines.put(machine, "docs/file", b"text")
    machines.wait_until(lambda: machines.view(1).layout.in_ring("n1/2"), "n1/2 did not join")
    machines.kill(2)
    machines.start(2, seeds=(1,))
    await_refusal(machines, 1, 2)
    assert not world.node("n1/2").view.meetings.list_refused()
    request = request_bytes(b"GET", b"/v1/problems", [], b"")
    pending = machines.http_client.send(world.address("n1/2"), request, timeout_s=5, ending="close")
    assert b"store_collision" in world.schedule.wait(pending).body


@long
def test_an_empty_node_with_a_seed_in_each_store_is_a_member_of_only_one():
    machines = make_stores()
    start(machines, (TRIAL,), ())
    digests = [digest_of(machines, machine) for machine in (1, TRIAL)]
    machines.start(2, seeds=(1, TRIAL))
    machines.wait_until(lambda: machines.view(2).meetings.list_refused(), "No refusal")
    machines.world.run_for(15)
    assert find_collision(machines, 2)
    assert sorted(len(machines.view(machine).members()) for machine in (1, TRIAL)) == [1, 2]
    assert [digest_of(machines, machine) for machine in (1, TRIAL)] == digests


@long
def test_an_empty_node_with_the_same_seeds_does_not_join_the_refused_machine():
    machines = make_stores()
    machines.start(TRIAL, seeds=(1, TRIAL))
    await_refusal(machines, 1, TRIAL)
    machines.kill(1)
    machines.start(2, seeds=(1, TRIAL))
    machines.world.run_for(20)
    assert not machines.view(2).layout.version
    machines.start(1)
    machines.await_health((1, 2))
    assert not is_ready(machines, TRIAL)


@pytest.mark.parametrize(
    ("asked", "trial_is_older"), [(TRIAL, True), pytest.param(2, False, marks=long)]
)
def test_consent_keeps_the_named_side_and_existing_locks(asked, trial_is_older):
    real = (1,) if asked == TRIAL else (1, 2)
    machines = make_stores(real, real, trial_is_older)
    settings = settings_of(machines, 1)
    machines.start(TRIAL, seeds=(1,))
    await_refusal(machines, 1, TRIAL)
    digest = digest_of(machines, asked)
    effects = " ".join(call(machines, asked, "GET", "/v1/cluster/merge?keep=n1")["effects"])
    assert "those of n1 stay: cors, object-lock, public, versioning" in effects
    assert "access key 'root' of n4 is replaced by that of n1" in effects
    assert send(machines, asked, "POST", "/v1/cluster/merge", {"keep": "n9"})[0] == 409
    assert digest_of(machines, asked) == digest
    call(machines, asked, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.await_health((*real, TRIAL))
    machines.world.run_for(15)
    for machine in (*real, TRIAL):
        lasting_settings = {"versioning": "Enabled", "object-lock": "on"}
        assert settings_of(machines, machine) == settings | lasting_settings
        assert (
            node(machines, machine).features.access.keys.secrets_of("root", 0)[0] == "root-secret"
        )
        assert machines.get(machine, "docs/own").body == b"own"
        assert not find_collision(machines, machine)
    machines.put(1, "docs/new", b"new")
    for name, status in (("locked", 403), ("new", 204)):
        (version,) = call(machines, 1, "GET", f"/v1/buckets/docs/versions/{name}")["versions"]
        path = f"/v1/buckets/docs/versions/{name}?version={version['id']}"
        assert send(machines, 1, "DELETE", path)[0] == status
    assert send(machines, asked, "GET", "/v1/cluster/merge")[0] == 404


@long
def test_consent_needs_no_majority():
    machines = make_stores((1, 2, 3), (1, 2, 3))
    settings = settings_of(machines, 1)
    machines.kill(2, 3)
    machines.start(TRIAL, seeds=(1,))
    await_refusal(machines, 1, TRIAL)
    call(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.world.run_for(5)
    assert settings_of(machines, TRIAL).items() >= settings.items()
    for machine in (2, 3):
        machines.start(machine)
    machines.await_health((1, 2, 3, TRIAL))
    assert settings_of(machines, 3) == settings_of(machines, TRIAL)
    assert "public" not in settings_of(machines, 3)


@long
def test_a_namesake_with_files_replaces_a_member_that_is_down_only_with_consent():
    machines = make_fleet()
    hosts = machines.world.hosts
    hosts["n4"].config = replace(hosts["n4"].config, bootstrap=hosts["n1"].config.bootstrap)
    start(machines, ALL, ALL)
    machines.await_health(ALL)
    machines.put(1, "docs/real", b"real")
    machines.kill(1)
    machines.start(4, "n1", ())
    machines.world.run_for(15)
    machines.put(4, "docs/new", b"new")
    machines.kill(4)
    machines.start(4, seeds=(2, 3))
    await_refusal(machines, 2, 4)
    call(machines, 2, "POST", "/v1/cluster/merge", {"keep": "n2"})
    machines.await_health((2, 3, 4))
    machines.world.run_for(15)
    assert [machines.get(3, f"docs/{key}").body for key in ("real", "new")] == [b"real", b"new"]


@long
@pytest.mark.parametrize("key", [{}, {"key_id": "demo", "key_secret": "trial-secret"}], ids=len)
def test_a_new_cluster_does_not_yield_to_a_seed_without_its_bootstrap_key(key):
    machines = make_fleet()
    host = machines.world.hosts["n4"]
    host.config = replace(host.config, bootstrap=BootstrapConfig(buckets=("docs",), **key))
    start(machines, (TRIAL,), ())
    machines.put(TRIAL, "docs/file", b"trial")
    machines.kill(TRIAL)
    start(machines, (2, 3), (2, 3, TRIAL))
    machines.put(2, "docs/file", b"real")
    configure(machines, 2, cors="[]")
    machines.start(TRIAL)
    await_refusal(machines, 2, TRIAL)
    assert machines.get(2, "docs/file").body == b"real"


def test_consent_is_refused_if_it_would_displace_a_node_of_the_same_name():
    machines = make_fleet(2)
    for machine in (1, 2):
        machines.start(machine, "n1", ())
        machines.wait_until(lambda m=machine: is_ready(machines, m), "Not ready")
        machines.put(machine, "docs/file", b"%d" % machine)
    machines.kill(2)
    machines.start(2, seeds=(1,))
    await_refusal(machines, 1, 2)
    status, error = send(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    assert (status, "Both stores have a node named n1" in error["detail"]) == (409, True)
    assert machines.get(1, "docs/file").body == b"1"


def test_the_rules_of_a_newcomer_do_not_reach_a_bucket_that_is_still_empty():
    machines = make_fleet()
    start(machines, (TRIAL,), ())
    machines.create_bucket(TRIAL, "docs", conflicts="latest", public="read")
    machines.kill(TRIAL)
    start(machines, (1,), ())
    machines.start(TRIAL, seeds=(1,))
    await_refusal(machines, 1, TRIAL)
    assert "public" not in settings_of(machines, 1)


def test_stores_with_nothing_in_common_merge():
    machines = make_fleet(2, bootstrap=False)
    for machine in (1, 2):
        start(machines, (machine,), ())
        machines.create_bucket(machine, f"b{machine}", max_bytes=10**6)
        machines.put(machine, f"b{machine}/file", b"text")
    machines.kill(2)
    machines.start(2, seeds=(1,))
    machines.await_health((1, 2))
    machines.world.run_for(5)
    assert [machines.get(3 - m, f"b{m}/file").status for m in (1, 2)] == [200, 200]


DECLARATION = """
buckets:
  docs:
    lifecycle: {Rules: [{ID: tmp, Status: Enabled, Filter: {Prefix: tmp/}, Expiration: {Days: 30}}]}
  uploads: {public: read}
keys:
  shop: {secret_env: SHOP_SECRET, write: [docs]}
"""


def run_dynamo(machines, machine, line, stdin="", **variables):
    def forward(url, method, target, headers, blocks, *_):
        fields = {name: value for name, value in headers.items() if name != "Content-Length"}
        request = request_of(method, target, b"".join(blocks or ()), fields)
        with lock:
            return stream_response(url, machines.send(machine, request))

    lock = Lock()
    world = machines.world
    session = Session(Timing(world.elapsed, world.run_for, world.elapsed))
    session.login = NO_LOGIN._replace(node="http://127.0.0.1:8001")
    return run_command(session, forward, line, stdin, variables)


def apply(machines, machine):
    """Run `dynamo apply` on a machine. Return True if it has succeeded."""
    return (
        run_dynamo(machines, machine, "apply -", DECLARATION, SHOP_SECRET="s" * 20).exit_code == 0
    )


def run_backup(machines, machine, line, status=0):
    with patch.object(Request, "is_local", return_value=True):
        result = run_dynamo(machines, machine, f"backup {line}", DYNAMO_BACKUP_PASSPHRASE="p" * 20)
    assert result.exit_code == status, result.output


@long
@pytest.mark.parametrize("has_key", [True, False])
def test_a_restored_store_does_not_reopen_the_bucket_of_its_original(tmp_path, has_key):
    machines = make_fleet()
    start(machines, (1,), ())
    machines.create_bucket(1, "site", public="read")
    machines.put(1, "site/file", b"saved")
    if has_key:
        assert send(machines, 1, "POST", "/v1/keys", {"name": "app"})[0] == 201
    run_backup(machines, 1, f"make {tmp_path}")
    assert run_dynamo(machines, 1, "bucket set site --public no --yes").exit_code == 0
    machines.kill(1)
    start(machines, (2, 3), ALL)
    run_backup(machines, 2, f"restore {tmp_path} --yes")
    machines.start(1)
    await_refusal(machines, 1, 2)
    facts = find_collision(machines, 1)["means"]
    assert facts.count("has restored a backup") == facts.count("n3 has restored a backup") == 1
    call(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.await_health(ALL)
    machines.world.run_for(15)
    for machine in ALL:
        bucket = machines.view(machine).identity.buckets.get("site")
        assert "public" not in read_settings(bucket.properties)


@long
def test_the_backups_of_a_store_continue_after_early_nodes_have_joined_it(tmp_path):
    machines = make_fleet()
    start(machines, (1,), ())
    machines.put(1, "docs/old", b"old")
    run_backup(machines, 1, f"make {tmp_path}")
    lineage = machines.view(1).layout.lineage
    machines.kill(1)
    start(machines, (2, 3), ALL)
    machines.put(2, "docs/new", b"new")
    machines.start(1)
    machines.await_health(ALL)
    assert machines.view(1).layout.lineage != lineage
    run_backup(machines, 2, f"make {tmp_path}", status=1)  # Its listing lacks the old file.
    assert run_dynamo(machines, 2, "wait").exit_code == 0
    run_backup(machines, 2, f"make {tmp_path}")
    run_backup(machines, 2, f"restore {tmp_path} docs --as copy")
    assert [machines.get(1, f"copy/{key}").body for key in ("old", "new")] == [b"old", b"new"]


def start_with_a_client(machines, order, seeds_of, pause_s, applies=False):
    """Start nodes in turn, and upload through each as soon as it serves. Return the files."""
    files = []

    def upload():
        for machine in order:
            path = f"docs/through{machine}"
            request = request_bytes(
                b"PUT", f"/v1/buckets/docs/objects/{path[5:]}".encode(), [], b""
            )
            if path not in files and is_ready(machines, machine):
                is_set_up = not applies or apply(machines, machine)
                if is_set_up and machines.send(machine, request).status < 300:
                    files.append(path)

    for machine in order:
        machines.start(machine, seeds=seeds_of(machine))
        machines.world.run_until(upload, 0.25, pause_s)
    machines.await_health(sorted(order))
    machines.world.run_for(15)
    return files


def check_one_store(machines, members, files, settings):
    for machine in members:
        problems = call(machines, machine, "GET", "/v1/problems")["problems"]
        assert not {"store_collision", "merge_conflict"} & {problem["code"] for problem in problems}
        assert settings_of(machines, machine) == settings
        assert [path for path in files if machines.get(machine, path).status != 200] == []


ORDERS = [
    order if order == (2, 3, 1) else pytest.param(order, marks=long)
    for order in permutations((1, 2, 3))
]
RETURNS = {
    "growth": ((1,), (), lambda machine: (1, 2, 3)),
    "first node with a new disk": ((1, 2, 3), (1,), lambda machine: (1,) if machine > 1 else ()),
    "two missing volumes": ((1, 2, 3), (2, 3), lambda machine: (1, 2, 3)),
}


@pytest.mark.parametrize("order", ORDERS, ids=str)
@pytest.mark.parametrize("path", RETURNS)
def test_a_stand_in_yields_and_keeps_its_files_in_each_start_order(path, order):
    members, emptied, seeds_of = RETURNS[path]
    if path.startswith("first"):
        order = order[::-1]
    machines = make_fleet(3)
    start(machines, members, members)
    machines.await_health(members)
    machines.create_bucket(1, "docs", conflicts="latest", quorum="strict", public="read")
    machines.put(1, "docs/real", b"real")
    machines.world.run_for(5)
    settings = settings_of(machines, 1)
    machines.kill(*members)
    for machine in emptied:
        machines.restore(machine, None)
    files = start_with_a_client(machines, order, seeds_of, 4)
    check_one_store(machines, (1, 2, 3), ["docs/real", *files], settings)


DEPLOYMENTS = {
    # The machines that have run before, and the seeds of those that start now.
    "first start": ((), {1: ALL, 2: ALL, 3: ALL}),
    "first start, n1 without seeds": ((), {1: (), 2: ALL, 3: ALL}),
    "growth": ((1,), {1: ALL, 2: ALL, 3: ALL}),
    "growth, n1 without seeds": ((1,), {1: (), 2: ALL, 3: ALL}),
    "replaced seed": ((4, 2, 3), {1: (1,), 2: (1,), 3: (1,)}),
}


@long
@pytest.mark.parametrize("order", list(permutations(ALL)), ids=str)
@pytest.mark.parametrize("deployment", DEPLOYMENTS)
def test_a_deployment_ends_as_one_store_in_each_start_order(deployment, order):
    former_machines, seeds = DEPLOYMENTS[deployment]
    machines = make_fleet()
    hosts = machines.world.hosts
    hosts["n4"].config = replace(hosts["n4"].config, bootstrap=hosts["n1"].config.bootstrap)
    files = []
    if former_machines:
        machines.form_cluster(former_machines)
        machines.wait_until(lambda: apply(machines, former_machines[0]), "Nothing was applied")
        machines.put(former_machines[0], "docs/real", b"real")
        files.append("docs/real")
        machines.world.run_for(5)
        machines.kill(*former_machines)
    if order[-1] == 1:  # It is slow to find the others, so it may get an apply of its own.
        machines.isolate(1, 11)
    files += start_with_a_client(machines, order, seeds.get, 4, applies=True)
    assert any("through" in path for path in files)
    assert "lifecycle" in settings_of(machines, 1)
    check_one_store(machines, ALL, files, settings_of(machines, 1))
    assert node(machines, 1).features.access.keys.secrets_of("shop", 0)[0] == "s" * 20


@long
@pytest.mark.parametrize("jump_s", [86_400, -86_400])
def test_a_stand_in_yields_although_its_clock_was_set_after_the_start(jump_s):
    machines = make_fleet(3)
    start(machines, [1], ())
    machines.put(1, "docs/real", b"real")
    settings = settings_of(machines, 1)
    machines.kill(1)
    start(machines, (2, 3), (1, 2, 3))
    machines.put(3, "docs/early", b"early")
    for host in machines.world.hosts.values():
        host.wall_clock.jump(jump_s)
    machines.start(1, seeds=(1, 2, 3))
    machines.await_health((1, 2, 3))
    machines.world.run_for(15)
    check_one_store(machines, (1, 2, 3), ["docs/real", "docs/early"], settings)


@long
def test_a_snapshot_from_between_a_merge_and_the_join_brings_no_deleted_file_back():
    """The only member that is up has been restored too, and does not remember the node."""
    machines = make_fleet(3)
    start(machines, [1], ())
    machines.put(1, "docs/real", b"real")
    machines.kill(1)
    start(machines, (2, 3), (1, 2, 3))
    machines.kill(2)
    machines.start(1, seeds=(1, 2, 3))
    machines.world.run_for(5)
    assert not machines.view(1).layout.has_member("n1")
    snapshots = {machine: machines.snapshot(machine) for machine in (1, 3)}
    start(machines, (1, 2, 3), (1, 2, 3))
    machines.await_health((1, 2, 3))
    machines.delete(2, "docs/real")
    machines.await_tombstone_purge((1, 2, 3))
    for machine, snapshot in snapshots.items():
        machines.restore(machine, snapshot)
    start(machines, [3], (1, 2, 3))
    machines.kill(2)
    machines.start(1)
    machines.world.run_for(5)
    machines.start(2)
    machines.await_health((1, 2, 3))
    assert [machines.get(machine, "docs/real").status for machine in (1, 2, 3)] == [404] * 3


@long
def test_a_stand_in_that_is_stopping_does_not_keep_the_real_store_from_serving():
    machines = make_fleet(3)
    start(machines, [1], ())
    machines.put(1, "docs/real", b"real")
    machines.kill(1)
    start(machines, (2, 3), (1, 2, 3))
    machines.put(3, "docs/early", b"early")
    machines.kill(2)
    machines.view(3).gossip_host.announce_stop()  # As while it waits for its last requests.
    machines.start(1, seeds=(1, 2, 3))
    assert machines.world.run_until(lambda: is_ready(machines, 1), 0.25, 20)
    assert not machines.view(1).meetings.list_refused()
    assert machines.get(1, "docs/real").body == b"real"


@long
@pytest.mark.parametrize(
    ("order", "seeds_of"),
    [
        ((3, 2, 1), lambda machine: (1,) if machine > 1 else ()),
        ((3, 2, 1), lambda machine: (1, 2, 3) if machine > 1 else ()),
        ((3, 2, 1), lambda machine: (1, 2, 3)),
        ((4, 5, 1, 2, 3), lambda machine: (1, 2, 3) if machine < 4 else (1, 4, 5)),
        ((5, 1, 4, 2, 3), lambda machine: (1, 2, 3, 4, 5)),
    ],
)
def test_a_first_start_needs_no_operator(order, seeds_of):
    machines = make_fleet(len(order))
    for host in machines.world.hosts.values():
        host.config = replace(host.config, bootstrap=machines.world.hosts["n1"].config.bootstrap)
    files = start_with_a_client(machines, order, seeds_of, 3)
    settings = {"conflicts": "latest", "quorum": "strict", "owner": "root"}
    check_one_store(machines, order, files, settings)
    assert files


@pytest.mark.parametrize("evidence", ["secret", pytest.param("age", marks=long)])
def test_a_store_that_has_started_without_the_trial_machine_does_not_yield_to_it(evidence):
    machines = make_stores()
    machines.kill(1)
    hosts = [machines.world.hosts[name] for name in ("n2", "n3")]
    for host in hosts if evidence == "age" else ():
        host.config = replace(host.config, bootstrap=machines.world.hosts["n4"].config.bootstrap)
    start(machines, (2, 3), (2, 3, TRIAL))
    machines.put(2, "docs/file", b"real")
    if evidence == "age":
        machines.kill(2, 3)
        for host in hosts:
            host.wall_clock.jump(EARLY_S)
        start(machines, (2, 3), (2, 3, TRIAL))
    machines.start(TRIAL, seeds=(2, 3, TRIAL))
    await_refusal(machines, 2, TRIAL)
    assert [is_ready(machines, machine) for machine in (2, 3, TRIAL)] == [True, True, False]


@long
def test_an_early_store_still_yields_after_a_node_has_changed_its_address():
    machines = make_fleet(bootstrap=False)
    start(machines, (1,), ())
    machines.create_bucket(1, "docs")
    machines.put(1, "docs/old", b"old")
    machines.kill(1)
    start(machines, (2, 3), ALL)
    machines.create_bucket(2, "docs")
    machines.put(2, "docs/new", b"new")
    machines.kill(2)
    machines.restore(4, machines.snapshot(3))
    members = (1, 2, 4)
    machines.start(4, "n3", members)
    start(machines, (2,), members)
    machines.start(1, seeds=members)
    machines.await_health(members)
    machines.world.run_for(15)
    assert [machines.get(4, f"docs/{key}").body for key in ("old", "new")] == [b"old", b"new"]
