"""Machines that form separate stores, for the tests of their meetings."""

import json

from msgspec.structs import replace

from dynamo.config.schema import BootstrapConfig
from dynamo.kernel.model.merging.merged_settings import read_settings
from sim.clients.http_client import request_bytes
from tests.sim.test_cluster_merge import call
from tests.support.machine_fleet import MachineFleet

ALL = (1, 2, 3)
TRIAL = 4
LOCK = {"versioning": "Enabled", "object-lock": "COMPLIANCE Years 7"}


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


def list_codes(machines, machine):
    return [
        problem["code"] for problem in call(machines, machine, "GET", "/v1/problems")["problems"]
    ]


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
        if not is_trial and TRIAL in real_seeds:  # Empty nodes would wait for that seed.
            start(machines, real, real)
            machines.kill(*real)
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
