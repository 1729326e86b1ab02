"""A store that began on one machine, or without a secret, gets TLS, keys and more machines."""

import re

import pytest

from tests.live.test_first_start import Machine, machines  # noqa: F401

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("linux", "unshare", "nsenter", "ip", "curl"),
]

Machines = tuple[Machine, Machine]
JOINED = "n2 has joined the cluster"


def store_files(machine: Machine) -> None:
    """Store a plain and an encrypted file, without a key."""
    put = "curl -sf -X PUT http://127.0.0.1:9001/old"
    machine.run(f"{put}; {put}/plain -d open")
    answer = machine.run(f"{put}/sealed -i -d closed -H 'x-amz-server-side-encryption: AES256'")
    assert "AES256" in answer


def commands_of(machine: Machine, command: str) -> tuple[list[str], str]:
    """Run a command. Return the commands that it advises, and its last line."""
    printed = machine.run(f"{command} 2>&1")
    return re.findall(r"^    (.+)$", printed, re.M), printed.splitlines()[-1]


def check_files(machine: Machine, name: str, key: str, address: str) -> None:
    """Check that both files can be read over TLS with the key, and only with it."""
    get = (
        f"curl -s --cacert data/{name}/secrets/ca.pem https://{address}:8001/v1/buckets/old/objects"
    )
    for file, content in (("plain", "open"), ("sealed", "closed")):
        assert machine.run(f"{get}/{file} -H 'Authorization: Bearer {key}'") == content
        assert "no_credentials" in machine.run(f"{get}/{file}")


def test_a_store_on_one_machine_becomes_a_cluster(machines: Machines) -> None:  # noqa: F811
    """Neither machine has a default route."""
    one, other = machines
    for machine in machines:
        machine.run("ip route del default")
    one.leave_running(
        "dynamo init --name n1 --address 127.0.0.1", until="The cluster was bootstrapped"
    )
    store_files(one)
    _, expand = commands_of(one, "cd /; ! dynamo invite")
    (login,), invitation = commands_of(one, expand)
    one.run(login)
    assert one.run("dynamo cp old/sealed -") == "closed"
    other.leave_running(f"{invitation} --name n2", until=JOINED)
    check_files(other, "n2", one.run("cat data/n1/secrets/first_key").strip(), "10.9.0.2")
    assert "Files take 10 B" in one.run("dynamo wait; dynamo status || true")
    assert commands_of(one, "dynamo expand") == ([login], invitation), "nothing changes again"


def test_each_machine_of_a_cluster_without_a_secret_needs_one_command(
    machines: Machines,  # noqa: F811
) -> None:
    one, other = machines
    unsafe = "--set 'cluster.secret=[null]' --set access=open"
    one.leave_running(f"dynamo init --name n1 {unsafe}", until="The cluster was bootstrapped")
    other.leave_running(f"{one.run('dynamo invite').strip()} --name n2", until=JOINED)
    one.run("dynamo wait")
    store_files(one)
    assert "The cluster also has n2." in one.run("! dynamo expand 2>&1 </dev/null")
    _, second = commands_of(one, "dynamo expand --yes")
    other.run(second)
    keys = [machine.run("cat data/*/secrets/first_key || true").strip() for machine in machines]
    check_files(other, "n2", max(keys), "10.9.0.2")
    check_files(one, "n1", max(keys), "10.9.0.1")


def test_a_node_that_joins_with_the_secret_alone_finds_the_name(
    machines: Machines,  # noqa: F811
) -> None:
    one, other = machines
    one.leave_running(
        "dynamo init", until="The cluster was bootstrapped"
    )  # Both have one host name.
    invitation, _, settings = one.run("dynamo invite").partition(" --set cluster.name=")
    name = settings.split()[0]
    assert re.fullmatch(r"[a-z]+-[a-z]+", name)
    other.leave_running(invitation, until="-10-9-0-2 has joined the cluster")
    assert f"name: {name}" in other.run("cat node.yaml")


def test_config_without_cluster_name_joins_a_cluster_created_by_init(machines: Machines) -> None:  # noqa: F811
    one, other = machines
    one.leave_running("dynamo init --name n1", until="The cluster was bootstrapped")
    invitation = one.run("dynamo invite").strip()
    (other.folder / "node.yaml").write_text(
        "node: {name: n2}\n"
        "repair: {rebuild_after: 1h}\n"
        "listen: {api: 10.9.0.2:8001, cluster: 10.9.0.2:7001}\n"
        f"cluster: {{seeds: [10.9.0.1:7001], secret_file: {one.folder}/data/n1/secrets/cluster}}"
    )
    other.leave_running("twistd -n dynamo --conf node.yaml", until=JOINED)
    assert other.run("dynamo invite").strip() == invitation.replace("10.9.0.1", "10.9.0.2")
