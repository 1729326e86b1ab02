"""Tests of single containers."""

import re
from shlex import quote

import pytest

from tests.deploy.guides import read_blocks
from tests.deploy.machine import S3
from tests.support.launcher import ROOT
from tests.support.random_seeds import repetition

pytestmark = pytest.mark.long

GUIDE = "docs/guides/containers.md"
REFERENCE = ROOT / "docs/reference/deployments.md"
START, LOG_IN = read_blocks(GUIDE, "Single container")
QUICK_START = START.replace(" dynamo-node", " -e DYNAMO_LIMITS_SHUTDOWN_DELAY=0 dynamo-node")
AS_APP = f"{S3} -u app:change-this-secret"
LOCKED_DOWN = "--read-only --read-only-tmpfs=false --cap-drop=all --security-opt=no-new-privileges"
STOP_S = 10


def with_options(command: str, options: str) -> str:
    return command.replace("docker run", f"docker run {options}")


def wait_until_ready(machine):
    machine.until(
        "curl --silent --fail 127.0.0.1:8001/readyz"
        " || test $(docker inspect -f '{{.State.Running}}' store) = false"
    )
    machine.run("curl --silent --fail 127.0.0.1:8001/readyz || { docker logs store; false; }")


def run_printed_commands(machine) -> set[str]:
    """Run the commands of the container's log in it, and return the names of the subcommands."""
    log = machine.run("docker logs store")
    commands = re.findall(r"^ +(.+)$", log, re.MULTILINE)
    for command in commands:
        machine.run(f"docker exec store sh -c {quote(command)}")
    return {re.search(r"\bdynamo (\w+)", command)[1] for command in commands}


def remove_container(machine) -> None:
    machine.run("docker stop store")
    assert machine.run("docker wait store") == "0\n"
    assert "Traceback" not in machine.run("docker logs store")
    machine.run("docker rm store")


def test_the_single_container_of_the_guide_and_the_commands_of_its_log(machine):
    machine.run(START)
    wait_until_ready(machine)
    machine.run(f"{AS_APP} -X PUT -d hello 127.0.0.1:9001/photos/a")
    assert machine.run(f"{AS_APP} 127.0.0.1:9001/photos/a") == "hello"
    assert "store" in machine.run(LOG_IN)
    assert run_printed_commands(machine) == {"login", "invite"}
    report = machine.attempt("docker exec store dynamo doctor").stdout
    assert "store is running" in report
    assert not re.search("^bad", report, re.MULTILINE)
    machine.run("docker exec store dynamo token rotate --conf /etc/dynamo/node.yaml --yes")
    machine.run("podman healthcheck run store")
    remove_container(machine)


def test_the_release_stores_a_file_through_the_image(machine):
    """As in the workflow, Python has only its standard library."""
    assert "read back" in machine.run("python3 -S -m tools.release.smoke dynamo-node", ROOT)
    assert machine.run("docker ps --all --quiet; docker volume ls --quiet") == ""


@pytest.mark.parametrize(
    "options",
    [
        "--user 1000650000:0",
        repetition("--user 1234:1234 -e DYNAMO_NODE_PROCESSES=2"),
        repetition("--user 0:0 --cap-add DAC_OVERRIDE,CHOWN,FOWNER"),
    ],
)
def test_a_locked_down_container_without_a_host_name_is_created_again(machine, options):
    start = with_options(QUICK_START, f"{LOCKED_DOWN} {options}").replace("--hostname store", "")
    machine.run(start)
    wait_until_ready(machine)
    machine.run(f"head -c 3000000 /dev/urandom > body; {AS_APP} -T body 127.0.0.1:9001/photos/a")
    machine.run(LOG_IN)
    remove_container(machine)
    machine.run(start)
    wait_until_ready(machine)
    machine.run(f"{AS_APP} 127.0.0.1:9001/photos/a | cmp - body")
    machine.run("docker exec store dynamo wait")
    assert " is running" in machine.attempt("docker exec store dynamo doctor").stdout
    remove_container(machine)


@pytest.mark.repetition
def test_the_commands_for_the_generated_first_key(machine):
    machine.run(f"docker run --detach --name store -p 8001:8001 {LOCKED_DOWN} dynamo-node")
    machine.until("docker logs store 2>&1 | grep 'first access key'")
    assert run_printed_commands(machine) == {"bucket", "invite", "login"}
    machine.run("docker exec store dynamo cp /etc/dynamo/node.yaml first/")


def test_a_directory_of_root_is_refused_with_the_id_of_the_user(machine):
    outcome = machine.attempt('mkdir data; docker run --rm -v "$PWD/data:/data" dynamo-node')
    assert outcome.returncode == 1
    assert "whose id is 1000" in outcome.stdout


@pytest.mark.repetition
def test_a_replaced_command_and_a_mounted_configuration(machine):
    (machine.folder / "node.yaml").write_text(
        "node: {data_dir: /data}\n"
        "listen: {api: '0.0.0.0:8001', cluster: '0.0.0.0:7005'}\n"
        "advertise: {api: 'store.example.com:8001'}\n"
    )
    mount = '-v "$PWD/node.yaml:/etc/dynamo/node.yaml:ro"'
    machine.run(
        f"docker run -d --name store -h store -p 8001:8001 {mount} dynamo-node dynamo start"
    )
    wait_until_ready(machine)
    assert "https://store.example.com:8001" in machine.run("docker logs store")
    assert "--join store:7005" in machine.run("docker exec store dynamo invite")
    remove_container(machine)


@pytest.mark.parametrize(
    ("options", "delays_s"),
    [
        ("", (0, 0.5)),
        repetition("", (0.1, 0.3, 1, 1.5, 2, 2.5, 3, 4, 6, 10)),
        repetition("-e DYNAMO_NODE_PROCESSES=2", (0.5, 1.5, 2, 2.5, 3, 3.5, 4, 5, 7, 10)),
        repetition("-e DYNAMO_JOIN=127.0.0.1:7 -e DYNAMO_CLUSTER_SECRET=$S", (1, 2, 3, 5, 10)),
    ],
    ids=str,
)
def test_a_container_that_is_stopped_while_it_starts_ends_by_itself(machine, options, delays_s):
    """Each start finds the volume as the former one has left it."""
    machine.environ["S"] = machine.run("openssl rand -hex 32").strip()
    for delay_s in delays_s:
        # The delay is the time of the fault. After STOP_S, Podman sends SIGKILL.
        stop = f"sleep {delay_s}; docker stop --time {STOP_S} store"
        machine.run(with_options(START, options) + stop)
        status = machine.run("docker wait store").strip()
        log = machine.run("docker logs store; docker rm store")
        assert status in ("0", "143"), f"after {delay_s} s:\n{log}"
        assert "Traceback" not in log
    machine.run(with_options(QUICK_START, options))
    machine.until("curl --silent --fail 127.0.0.1:8001/healthz")


@pytest.mark.repetition
def test_the_advice_to_run_a_command_beside_a_stopped_node(machine):
    machine.run(QUICK_START)
    wait_until_ready(machine)
    machine.run("docker stop store")
    beside = re.search(r"`(docker run --rm .*?) COMMAND`", REFERENCE.read_text())[1]
    machine.run(f"{beside} rm -r /data/store; docker start store; docker wait store")
    (advice,) = re.findall(r"`(touch .*?)`", machine.run("docker logs store"))
    machine.run(f"{beside} {advice}; docker start store")
    wait_until_ready(machine)


@pytest.mark.repetition
def test_a_node_on_another_port_is_healthy_and_restarts_on_a_full_volume(machine):
    machine.run("mkdir data; mount -t tmpfs -o size=200m,uid=1000 disk data")
    start = QUICK_START.replace("store:/data", '"$PWD/data:/data"').replace(":8001 ", ":8080 ")
    machine.run(with_options(start, "-e DYNAMO_LISTEN_API=0.0.0.0:8080"))
    wait_until_ready(machine)
    machine.run(f"{AS_APP} -X PUT -d hello 127.0.0.1:9001/photos/a; podman healthcheck run store")
    machine.run("docker stop store; cat /dev/zero > data/filler || docker start store")
    assert machine.until(f"{AS_APP} 127.0.0.1:9001/photos/a", seconds=120) == "hello"


@pytest.mark.repetition
def test_nodes_with_underscores_in_their_host_names_form_a_cluster(machine):
    machine.run("""
        docker network create net
        export DYNAMO_CLUSTER_SECRET=$(openssl rand -hex 32)
        export DYNAMO_ADMIN_TOKEN=$(openssl rand -hex 32)
        for name in my_n1 my_n2; do
            docker run --detach --name $name --hostname $name --network net \\
                -e DYNAMO_CLUSTER_SECRET -e DYNAMO_ADMIN_TOKEN \\
                -e DYNAMO_JOIN=my_n1:7001,my_n2:7001 \\
                -e DYNAMO_NODE=https://127.0.0.1:8001 -e DYNAMO_CA=/data/secrets/ca.pem dynamo-node
        done
        docker exec my_n1 dynamo wait --timeout 120
        docker exec my_n2 dynamo bucket make --s3 photos""")
    assert "my_n2" in machine.attempt("docker exec my_n1 dynamo status").stdout
