"""A used machine with its own key, a public bucket and an expiry takes over no other store."""

import json

import pytest
from msgspec.structs import replace

from dynamo.config.schema import BootstrapConfig
from sim.clients.http_client import request_bytes
from sim.world.world import World
from tests.sim.separate_stores import ALL, settings_of, start
from tests.sim.test_cluster_merge import merge, start_interim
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


def await_refusal(machines, machine):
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


@pytest.mark.parametrize("trial_seeds", [ALL, pytest.param((), marks=long)], ids=str)
def test_no_file_is_exposed_or_expires_before_consent(trial_seeds):
    machines = make_fleet()
    tester = run_alone(machines)
    start(machines, (2, 3), (2, 3))
    assert write(machines, 2, "new")
    machines.kill(2, 3)
    start(machines, (2, 3), ALL)
    machines.start(1, seeds=trial_seeds)
    assert "Both have used" in await_refusal(machines, 2)
    machines.world.run_for(15)
    for machine in (2, 3):
        assert "lifecycle" not in settings_of(machines, machine)
        assert read(machines, machine, "new") == 200
    assert 200 not in [read(machines, m, "new", key) for m in ALL for key in (tester, None)]
    call(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.await_health(ALL)
    machines.world.run_for(15)
    assert [read(machines, 3, name, None) for name in ("old", "new")] == [200, 200]


@long
def test_two_stores_of_the_same_deployment_need_consent_and_keep_their_keys():
    machines = make_fleet()
    for members in ((1,), (2, 3)):
        start(machines, members, members)
        app = make_key(machines, members[0], "app")
        assert write(machines, members[0], f"through{members[0]}")
    machines.kill(1)
    machines.start(1, seeds=ALL)
    assert "Both have used the access keys 'app' and 'root'" in await_refusal(machines, 2)
    call(machines, 2, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.await_health(ALL)
    machines.world.run_for(15)
    assert [read(machines, 2, f"through{machine}", app) for machine in (1, 2)] == [200, 200]


@long
def test_the_status_names_the_grants_that_an_emptied_member_loses():
    machines = make_fleet()
    start(machines, ALL, ALL)
    machines.await_health(ALL)
    call(machines, 1, "POST", "/v1/keys", {"name": "app", "id": "app", "secret": "s" * 20})
    make_key(machines, 1, "tester")
    assert write(machines, 1, "old")
    start_interim(machines, (2,))
    app = make_key(machines, 2, "app")
    call(machines, 2, "PUT", "/v1/keys/app/rights", {"right": "read"})
    merge(machines)
    assert read(machines, 2, "old", app) == 403
    (conflict,) = find_problems(machines, 2, "merge_conflict")
    assert "revoked the read grant of 'app'" in conflict["says"]
    (wide,) = find_problems(machines, 2, "merge_revoked_grants")
    assert wide["do"][0]["command"].startswith("dynamo key allow app --read '*'")
    call(machines, 2, "PUT", "/v1/keys/app/rights", {"right": "read"})
    assert not find_problems(machines, 2, "merge_revoked_grants")
