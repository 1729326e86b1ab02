"""A silent seed with its own key, a public bucket and an expiry takes over no new cluster."""

import json
from itertools import permutations

import pytest
from msgspec.structs import replace

from dynamo.config.schema import BootstrapConfig
from dynamo.kernel.model.store_meeting import EARLY_S
from dynamo.sim.clients.http_client import request_bytes
from dynamo.sim.world.world import World
from tests.sim.separate_stores import ALL, is_ready, settings_of, start
from tests.support.machine_fleet import MachineFleet
from tests.support.s3 import ADMIN

ROOT = "root.root-secret"
long = pytest.mark.long


def make_fleet():
    cluster = {"partitions": 8, "admin_token": ADMIN}
    settings = {"access": "keys", "tls": {"required": False}, "cluster": cluster}
    machines = MachineFleet(1, 3, World(1, 3, settings=settings))
    bootstrap = BootstrapConfig(key_id="root", key_secret="root-secret", buckets=("docs",))
    for host in machines.world.hosts.values():
        host.config = replace(host.config, bootstrap=bootstrap)
    return machines


def send(machines, machine, method, path, key=ADMIN, body=None):
    headers = [(b"Authorization", f"Bearer {key}".encode())] if key else []
    content = b"" if body is None else json.dumps(body).encode()
    return machines.send(machine, request_bytes(method.encode(), path.encode(), headers, content))


def call(machines, machine, method, path, body=None, key=ADMIN):
    response = send(machines, machine, method, path, key, body)
    assert response.status < 300, response.body
    return json.loads(response.body or b"{}")


def read(machines, machine, name, key=ROOT):
    return send(machines, machine, "GET", f"/v1/buckets/docs/objects/{name}", key).status


def write(machines, machine, name):
    return send(machines, machine, "PUT", f"/v1/buckets/docs/objects/{name}", ROOT).status < 300


def make_key(machines, machine, key_id, secret="s" * 20):
    call(machines, machine, "POST", "/v1/keys", {"name": key_id, "id": key_id, "secret": secret})
    call(machines, machine, "PUT", f"/v1/buckets/docs/keys/{key_id}", {"right": "read"})
    return f"{key_id}.{secret}"


def find_problems(machines, machine, code):
    problems = call(machines, machine, "GET", "/v1/problems")["problems"]
    return [problem for problem in problems if problem["code"] == code]


def await_veto(machines, machine):
    machines.wait_until(lambda: find_problems(machines, machine, "store_collision"), "No refusal")
    return find_problems(machines, machine, "store_collision")[0]["says"]


def run_alone(machines):
    """Use n1, and return its key."""
    start(machines, (1,), ())
    key = make_key(machines, 1, "tester")
    public = {"conflicts": "latest", "quorum": "strict", "public": "read"}
    call(machines, 1, "PATCH", "/v1/buckets/docs", public)
    expiry = {"expiry": [{"prefix": "", "days": 1}]}
    call(machines, 1, "PUT", "/v1/buckets/docs/settings", expiry, ROOT)
    assert write(machines, 1, "old")
    machines.kill(1)
    return key


@pytest.mark.parametrize(
    "order",
    [
        order if order == (2, 3, 1) else pytest.param(order, marks=long)
        for order in permutations(ALL)
    ],
    ids=str,
)
@pytest.mark.parametrize("trial_seeds", [ALL, pytest.param((), marks=long)], ids=str)
def test_no_start_order_exposes_or_expires_a_file_from_before_the_meeting(trial_seeds, order):
    machines = make_fleet()
    tester = run_alone(machines)
    files = {}
    for machine in order:
        machines.start(machine, seeds=trial_seeds if machine == 1 else ALL)
        machines.world.run_for(6)
        for new in (m for m in (2, 3) if is_ready(machines, m) and not machines.is_running(1)):
            assert write(machines, new, f"through{new}")
            files[new] = f"through{new}"
    machines.world.run_for(15)
    assert bool(files) == (order[-1] == 1)
    for machine, name in files.items():
        assert "lifecycle" not in settings_of(machines, machine)
        assert read(machines, machine, name) == 200
        assert 200 not in [read(machines, m, name, key) for m in ALL for key in (tester, None)]
        assert "open 'docs' to the access key 'tester'" in await_veto(machines, machine)
    assert read(machines, 1, "old", None) == 200
    has_vetoed_seed = [bool(find_problems(machines, m, "seed_vetoed")) for m in ALL]
    assert has_vetoed_seed == [bool(files and trial_seeds), bool(files), bool(files)]


@long
def test_a_store_that_grows_serves_until_consent_even_after_the_first_minutes():
    machines = make_fleet()
    run_alone(machines)
    start(machines, (2, 3), ALL)
    assert write(machines, 2, "new")
    machines.kill(2, 3)
    start(machines, (2, 3), ALL)
    machines.start(1, seeds=ALL)
    assert "The store of n2 and n3 has files" in await_veto(machines, 1)
    assert "public setting" in call(machines, 1, "GET", "/v1/cluster/merge")["collisions"]
    for host in machines.world.hosts.values():
        host.wall_clock.jump(EARLY_S)
    machines.world.run_for(15)
    assert "Both have used" in await_veto(machines, 1)
    assert read(machines, 1, "old", None) == 200
    call(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.await_health(ALL)
    machines.world.run_for(15)
    assert [read(machines, 3, name, None) for name in ("old", "new")] == [200, 200]
    assert not any(find_problems(machines, machine, "seed_vetoed") for machine in ALL)


@long
@pytest.mark.parametrize("difference", ["", "secret", "token", "access"])
def test_the_same_deployment_merges_unless_its_credentials_differ(difference):
    machines = make_fleet()
    host = machines.world.hosts["n1"]
    start(machines, (1,), ())
    make_key(machines, 1, "app", "t" * 20 if difference == "secret" else "s" * 20)
    machines.kill(1)
    token = ADMIN[::-1] if difference == "token" else ADMIN
    cluster = replace(host.config.cluster, admin_token=token)
    access = "open" if difference == "access" else "keys"
    host.config = replace(host.config, cluster=cluster, access=access)
    start(machines, (2, 3), ALL)
    app = make_key(machines, 2, "app")
    assert write(machines, 2, "new")
    machines.start(1, seeds=ALL)
    if difference:
        harm = {"secret": "replace the access key 'app'"}.get(difference, difference)
        assert harm in await_veto(machines, 2).partition("a merge would")[2]
    else:
        machines.await_health(ALL)
    assert read(machines, 2, "new", app) == 200


@long
def test_a_store_without_files_yields_and_the_status_names_its_lost_grants():
    machines = make_fleet()
    run_alone(machines)
    start(machines, (2, 3), ALL)
    make_key(machines, 2, "app")
    call(machines, 2, "PUT", "/v1/keys/app/rights", {"right": "read"})
    machines.start(1, seeds=ALL)
    machines.await_health(ALL)
    (conflict,) = find_problems(machines, 2, "merge_conflict")
    assert "revoked the read grant of 'app'" in conflict["says"]
    (wide,) = find_problems(machines, 2, "merge_revoked_grants")
    assert wide["do"][0]["command"].startswith("dynamo key allow app --read '*'")
    call(machines, 2, "PUT", "/v1/keys/app/rights", {"right": "read"})
    assert not find_problems(machines, 2, "merge_revoked_grants")
