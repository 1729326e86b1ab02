"""A stand-in yields without an operator. A store that was set up on purpose does not."""

from itertools import permutations
from threading import Lock
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dynamo.cli.support.session import Session
from dynamo.client.login import NO_LOGIN
from dynamo.client.node_client import Timing
from dynamo.errors import NotReady
from dynamo.http.request import Request
from dynamo.kernel.model.merging.merged_settings import read_settings
from dynamo.kernel.model.merging.store_meeting import REPLACEMENT_S
from sim.clients.http_client import request_bytes
from tests.sim.separate_stores import (
    ALL,
    TRIAL,
    await_refusal,
    configure,
    digest_of,
    find_collision,
    is_ready,
    list_codes,
    make_fleet,
    make_stores,
    node,
    send,
    settings_of,
    start,
)
from tests.sim.test_cluster_merge import call, consent
from tests.support.s3 import request_of
from tests.support.s3_commands import run_command, stream_response

long = pytest.mark.long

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
    start(machines, (2, 3), (2, 3))
    run_backup(machines, 2, f"restore {tmp_path} --yes")
    machines.start(1, seeds=ALL)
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
def test_the_backups_of_a_store_continue_after_its_merge_with_a_larger_one(tmp_path):
    machines = make_fleet()
    start(machines, (1,), ())
    machines.put(1, "docs/old", b"old")
    run_backup(machines, 1, f"make {tmp_path}")
    lineage = machines.view(1).layout.lineage
    machines.kill(1)
    start(machines, (2, 3), (2, 3))
    machines.put(2, "docs/new", b"new")
    machines.start(1, seeds=ALL)
    consent(machines, 1)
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
    machines.world.run_until(lambda: upload() or len(files) == len(order), 0.25, 15)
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
def test_empty_nodes_join_and_no_upload_is_lost_in_each_start_order(path, order):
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
    if order[-1] == 1:  # It is slow to find the others. Without seeds, it gets its own apply.
        machines.isolate(1, 11)
    files += start_with_a_client(machines, order, seeds.get, 4, applies=True)
    assert any("through" in path for path in files)
    assert "lifecycle" in settings_of(machines, 1)
    check_one_store(machines, ALL, files, settings_of(machines, 1))
    assert node(machines, 1).features.access.keys.secrets_of("shop", 0)[0] == "s" * 20


def make_cluster(members=ALL):
    """Return a cluster with a file in a versioned bucket. The only seed is n1, which has none."""
    machines = make_fleet(len(members))
    start(machines, (1,), ())
    start(machines, members[1:], (1,))
    machines.await_health(members)
    configure(machines, 1, versioning="Enabled")
    machines.put(1, "docs/real", b"real")
    machines.world.run_for(5)
    return machines


def replace_first_disk(machines, has_upload=True):
    """Let n1 found a store on a new disk. The others find it only seconds later."""
    machines.restore(1, None)
    machines.isolate(1, 5)
    start(machines, (1,), ())
    assert "versioning" not in settings_of(machines, 1)
    if has_upload:
        machines.put(1, "docs/new", b"new")


def check_yielded(machines, members=ALL, files=("docs/real", "docs/new")):
    machines.await_health(members)
    machines.world.run_for(15)
    settings = {"conflicts": "latest", "quorum": "strict", "owner": "root", "versioning": "Enabled"}
    check_one_store(machines, members, files, settings)
    assert not any("seed_vetoed" in list_codes(machines, machine) for machine in members)


def check_apart(machines, other=2):
    digests = [digest_of(machines, machine) for machine in (1, other)]
    await_refusal(machines, 1, other)
    machines.world.run_for(15)
    assert [digest_of(machines, machine) for machine in (1, other)] == digests
    assert machines.get(other, "docs/real", r="1").body == b"real"
    assert machines.get(1, "docs/new").body == b"new"
    for machine in (1, other):
        assert "seed_vetoed" in list_codes(machines, machine)


@pytest.mark.parametrize("members", [ALL, (1, 2)], ids=["majority", "survivor of two"])
def test_a_first_node_with_a_new_disk_yields_to_the_other_members(members):
    machines = make_cluster(members)
    replace_first_disk(machines)
    check_yielded(machines, members)


def test_a_first_node_with_an_upload_yields_only_when_the_majority_is_up():
    machines = make_cluster()
    machines.kill(3)
    machines.world.run_for(15)
    replace_first_disk(machines)
    check_apart(machines)
    machines.start(3)
    check_yielded(machines)


@long
def test_a_first_node_without_an_upload_yields_to_a_minority():
    machines = make_cluster()
    machines.kill(3)
    machines.world.run_for(15)
    replace_first_disk(machines, has_upload=False)
    machines.wait_until(lambda: "versioning" in settings_of(machines, 1), "No merge")
    machines.start(3)
    check_yielded(machines, files=["docs/real"])


@long
def test_a_first_node_yields_to_the_only_other_member_although_that_starts_later():
    machines = make_cluster((1, 2))
    machines.kill(2)
    replace_first_disk(machines)
    machines.start(2)
    check_yielded(machines, (1, 2))


def test_a_forgotten_half_of_a_trial_does_not_publish_the_files_of_a_wiped_machine():
    machines = make_cluster((1, 2))
    machines.create_bucket(2, "docs", public="read")
    configure(machines, 2, lifecycle="[]")
    machines.isolate(2, 30)
    replace_first_disk(machines)
    check_apart(machines)
    assert "lifecycle setting" in find_collision(machines, 1)["says"]
    assert not {"public", "lifecycle"} & settings_of(machines, 1).keys()


def test_a_member_that_is_emptied_during_a_meeting_does_not_speak_for_its_store():
    machines = make_stores(real=(1, 2), real_seeds=(1, 2))
    machines.start(TRIAL, seeds=())
    machines.wait_until(lambda: is_ready(machines, TRIAL), "Not ready")
    view, wait = machines.view(TRIAL), machines.world.schedule.wait
    peer = view.dial_anonymously(machines.view(2).identity.info().cluster)
    hello = wait(peer.hello(1))
    assert "docs" in wait(view.merger.read_tables(peer, hello))[1].states
    machines.kill(1, 2)
    machines.restore(2, None)
    machines.start(2, seeds=(1, 2))
    machines.world.run_for(0.1)
    with pytest.raises(NotReady, match="has restarted"):
        wait(view.merger.read_tables(peer, hello))


@long
def test_a_first_node_with_another_bootstrap_secret_needs_consent():
    machines = make_cluster()
    host = machines.world.hosts["n1"]
    bootstrap = replace(host.config.bootstrap, key_secret="other-secret")
    host.config = replace(host.config, bootstrap=bootstrap)
    replace_first_disk(machines)
    check_apart(machines)
    consent(machines, 2, keep="n2")
    check_yielded(machines)


@long
@pytest.mark.parametrize(
    ("age_s", "yields"), [(REPLACEMENT_S - 3600, True), (REPLACEMENT_S, False)]
)
def test_a_store_that_has_outlived_a_trial_does_not_yield_to_its_forgotten_machines(age_s, yields):
    machines = make_cluster()
    machines.kill(*ALL)
    replace_first_disk(machines)
    machines.kill(1)
    for host in machines.world.hosts.values():
        host.wall_clock.jump(age_s)
    for machine in ALL:
        machines.start(machine)
    (check_yielded if yields else check_apart)(machines)


@long
def test_a_stand_in_whose_clock_was_set_back_yields_when_that_is_corrected():
    machines = make_cluster()
    machines.kill(*ALL)
    replace_first_disk(machines)
    clock = machines.world.hosts["n1"].wall_clock
    clock.jump(-3600)
    for machine in (2, 3):
        machines.start(machine)
    check_apart(machines)
    clock.jump(3600)
    check_yielded(machines)


@long
def test_a_snapshot_from_between_a_merge_and_the_join_brings_no_deleted_file_back():
    """The only member that is up has been restored too, and does not remember the node."""
    machines = make_fleet(3)
    start(machines, [1], ())
    machines.put(1, "docs/real", b"real")
    machines.kill(1)
    start(machines, (2, 3), (2, 3))
    machines.kill(2)
    machines.start(1, seeds=(1, 2, 3))
    consent(machines, 1)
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
def test_another_store_that_is_stopping_does_not_keep_the_real_one_from_serving():
    machines = make_fleet(3)
    start(machines, [1], ())
    machines.put(1, "docs/real", b"real")
    machines.kill(1)
    start(machines, (2, 3), (2, 3))
    machines.put(3, "docs/other", b"other")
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


@pytest.mark.parametrize("has_same_secret", [True, pytest.param(False, marks=long)])
def test_a_store_that_has_started_without_the_trial_machine_does_not_yield_to_it(has_same_secret):
    machines = make_stores()
    machines.kill(1)
    hosts = [machines.world.hosts[name] for name in ("n2", "n3")]
    for host in hosts if has_same_secret else ():
        host.config = replace(host.config, bootstrap=machines.world.hosts["n4"].config.bootstrap)
    start(machines, (2, 3), (2, 3))
    machines.put(2, "docs/file", b"real")
    machines.kill(2, 3)
    start(machines, (2, 3), (2, 3, TRIAL))
    machines.start(TRIAL, seeds=(2, 3, TRIAL))
    await_refusal(machines, 2, TRIAL)
    assert [is_ready(machines, machine) for machine in (2, 3, TRIAL)] == [True, True, False]
