"""Tests of the Compose files, with the commands of the guide."""

import json
import re
import sys
from pathlib import Path
from secrets import token_hex

import pytest
import yaml

from tests.deploy.base_images import make_haproxy_image
from tests.deploy.clone import check_out
from tests.deploy.empty_nodes import assert_waits_for_seed
from tests.deploy.guides import read_blocks
from tests.deploy.machine import S3, Machine
from tests.deploy.writer import Writer
from tests.support.launcher import ROOT

pytestmark = [pytest.mark.long, pytest.mark.needs("docker-compose")]

GUIDE = "docs/guides/containers.md"


def fill_in(file: Path, **values: str) -> None:
    text = file.read_text()
    for name, value in values.items():
        text, count = re.subn(rf"(?m)^{name}=.*$", f"{name}={value}", text)
        assert count == 1, name
    file.write_text(text)


def new_secrets() -> dict[str, str]:
    return {"CLUSTER": "store", "SECRET": token_hex(32), "ADMIN_TOKEN": token_hex(32)}


def read_credentials(output: str, ca: Path) -> str:
    """Return the variables of a client, from the output of `dynamo key make`."""
    key = re.search(r"\bDK\w+\.\S+", output)
    assert key, output
    return f"DYNAMO_KEY={key[0]} DYNAMO_CA={ca}"


def find_upgrade_command(setup: str) -> str:
    return re.search(rf"\| {setup} \| `(.*)` \|", (ROOT / GUIDE).read_text())[1]


def read_version(machine: Machine, folder: Path, service: str) -> str:
    return machine.run(f"docker compose exec {service} dynamo --version", folder)


def test_three_nodes_on_one_machine(machine):
    machine.serve_docker_api()
    clone = check_out(machine)
    (start,) = read_blocks(GUIDE, "Three nodes for testing")
    machine.run(start, clone)
    machine.until("curl --silent --fail 127.0.0.1:800{1,2,3}/readyz --fail-early")
    machine.run("docker compose exec n2 dynamo wait", clone)
    with Writer(machine, "127.0.0.1:8001 127.0.0.1:8002") as writer:
        machine.run("docker compose kill n1", clone)
        writer.wait_for_writes()
        machine.run("docker compose start n1; docker compose exec n1 dynamo wait", clone)
    report = machine.attempt("docker compose exec n1 dynamo doctor", clone).stdout
    assert "n1 is running" in report
    log = machine.run("docker compose logs", clone)
    assert not re.search("chmod|Traceback", report + log)

    # Two nodes start without their volumes, and the third is late.
    read_file = "curl --silent --show-error --fail 127.0.0.1:900{}/written/a".format
    machine.run(f"{read_file(1)} --request PUT --data hello")
    machine.run("docker compose down; docker volume rm clone_n2 clone_n3", clone)
    machine.run("docker compose up --detach n2 n3", clone)
    for number in (2, 3):
        probe = f"curl --silent 127.0.0.1:800{number}/readyz"
        assert_waits_for_seed(machine, probe, "n1", read_file(number))
    machine.run("docker compose up --detach n1", clone)
    machine.until("curl --silent --fail 127.0.0.1:800{1,2,3}/readyz --fail-early")
    machine.run("docker compose exec n2 dynamo wait", clone)
    assert [machine.run(read_file(number)) for number in (1, 2, 3)] == ["hello"] * 3


@pytest.mark.repetition
def test_three_nodes_are_upgraded_under_writes(earlier_release, machine):
    machine.serve_docker_api()
    clone = check_out(machine, earlier_release.code)
    machine.run(read_blocks(GUIDE, "Three nodes for testing")[0], clone)
    assert earlier_release.name in read_version(machine, clone, "n1")
    with Writer(machine, "127.0.0.1:8001 127.0.0.1:8002 127.0.0.1:8003") as writer:
        check_out(machine)
        machine.run(find_upgrade_command("three nodes for testing"), clone)
        writer.wait_for_writes()
    for service in ("n1", "n2", "n3"):
        assert earlier_release.name not in read_version(machine, clone, service)


def connect(machines: list[Machine]) -> list[str]:
    """Join the machines by a bridge in the first one, and return their addresses."""
    first, *others = machines
    addresses = [f"192.0.2.{number}" for number, _ in enumerate(machines, 1)]
    first.run(f"ip link add lan up type bridge; ip address add {addresses[0]}/24 dev lan")
    for machine, address in zip(others, addresses[1:], strict=True):
        first.link_to(machine, "lan")
        machine.run(f"ip address add {address}/24 dev lan; ip link set lan up")
    return addresses


@pytest.mark.repetition
@pytest.mark.parametrize("is_upgraded", [True, False], ids=["upgraded", "new"])
def test_several_machines(earlier_release, new_machine, is_upgraded):
    machines = [new_machine() for _ in range(3)]
    addresses = connect(machines)
    copy, start, make_key = read_blocks(GUIDE, "Several machines")
    secrets = new_secrets()
    for number, (machine, address) in enumerate(zip(machines, addresses, strict=True), 1):
        machine.serve_docker_api()
        clone = check_out(machine, earlier_release.code if is_upgraded else ROOT)
        folder = clone / "conf/compose"
        machine.run(copy, clone)
        fill_in(folder / ".env", NODE_NAME=f"n{number}", ADDRESS=address, **secrets)
        machine.run(start, folder)
    credentials = read_credentials(machine.run(make_key, folder), folder / "ca.pem")
    urls = " ".join(f"https://{address}:8001" for address in addresses)
    with Writer(machine, urls, credentials) as writer:
        for machine in machines if is_upgraded else ():
            clone = check_out(machine)
            machine.run(find_upgrade_command("several machines"), clone)
            assert earlier_release.name not in read_version(machine, clone / "conf/compose", "node")
        writer.wait_for_writes()
    assert " is running" in machine.attempt("docker compose exec node dynamo doctor", folder).stdout


@pytest.mark.repetition
def test_one_machine_grows_to_three_while_it_is_late(new_machine):
    machines = [new_machine() for _ in range(3)]
    addresses = connect(machines)
    copy, start, make_key = read_blocks(GUIDE, "Several machines")
    start = start.replace(" --build", "")  # Each machine has the image.
    secrets = new_secrets()
    folders = []
    for number, (machine, address) in enumerate(zip(machines, addresses, strict=True), 1):
        machine.serve_docker_api()
        clone = check_out(machine)
        machine.run(copy, clone)
        folders.append(clone / "conf/compose")
        fill_in(folders[-1] / ".env", NODE_NAME=f"n{number}", ADDRESS=address, **secrets)
    old, folder = machines[0], folders[0]
    old.run(f"export SEEDS={addresses[0]}:7001\n{start}", folder)
    key = re.search(r"\b(DK\w+)\.(\S+)", old.run(make_key, folder)).expand(r"\1:\2")
    curl = f"{S3} --cacert {folder}/ca.pem -u {key}"
    reads = {address: f"{curl} https://{address}:9001/written/a" for address in addresses}
    old.run(f"{curl} --request PUT https://{addresses[0]}:9001/written")
    old.run(f"{reads[addresses[0]]} --request PUT --data hello; docker compose stop", folder)

    # The operator has not set JOIN_ONLY.
    for machine, new_folder in zip(machines[1:], folders[1:], strict=True):
        machine.run(start, new_folder)
    admin = f"curl --silent --cacert {folder}/ca.pem --oauth2-bearer {secrets['ADMIN_TOKEN']}"
    for address in addresses[1:]:
        probe = f"{admin} https://{address}:8001/readyz"
        assert_waits_for_seed(old, probe, addresses[0], reads[address])
    old.run(start, folder)
    for address in addresses:
        old.until(f"curl --silent --fail {address}:8001/readyz")
    old.run("docker compose exec node dynamo wait", folder)
    assert [old.run(read) for read in reads.values()] == ["hello"] * 3


def mount_disk(machine: Machine, number: int) -> None:
    machine.run(f"mkdir -p /mnt/disk{number}; mount -t tmpfs -o size=4g disk /mnt/disk{number}")


def start_server(machine: Machine) -> tuple[Path, str]:
    """Follow the guide for several disks. Return the Compose folder and a client's variables."""
    machine.serve_docker_api()
    clone = check_out(machine)
    folder = clone / "conf/compose/disks"
    services = yaml.safe_load((folder / "compose.yaml").read_text())["services"]
    make_haproxy_image(machine, services["balancer"]["image"])
    machine.run(
        "mount -t tmpfs mnt /mnt; echo 127.0.0.1 localhost store.example.com > hosts\n"
        "mount --bind hosts /etc/hosts"
    )
    for number in (1, 2, 3):
        mount_disk(machine, number)
    prepare, start = read_blocks(GUIDE, "One server with several disks")
    machine.run(prepare, clone)
    fill_in(folder / ".env", **new_secrets())
    return folder, read_credentials(machine.run(start, folder), folder / "ca.pem")


@pytest.mark.repetition
@pytest.mark.needs("haproxy")
def test_one_server_survives_the_loss_of_each_disk_in_turn(machine):
    folder, credentials = start_server(machine)
    stop, refill = read_blocks(GUIDE, "Replacing a disk")
    machine.until("curl --silent --fail store.example.com:8001/readyz")
    assert machine.run("ps -C haproxy -o uid=").split() == ["0", "99"]
    with Writer(machine, "https://store.example.com:8001", credentials) as writer:
        for number in (1, 2, 3):
            disk = f"disk{number}"
            # The disk fails under its node, and is missing when the node starts again.
            machine.run(f"find /mnt/{disk}/dynamo -mindepth 1 -delete || true")
            writer.wait_for_writes()
            machine.run(f"docker compose kill {disk}; umount --lazy /mnt/{disk}", folder)
            # Docker creates a missing directory as root.
            machine.run(f"mkdir /mnt/{disk}/dynamo; docker compose start {disk}", folder)
            machine.until(f"docker compose logs {disk} | grep 'disk is not mounted'", folder)
            writer.wait_for_writes()
            assert not machine.run(f"find /mnt/{disk} -type f")
            machine.run(stop.replace("disk2", disk), folder)
            mount_disk(machine, number)
            machine.run(refill.replace("disk2", disk), folder)
        machine.run("echo >> conf/container.yaml", machine.folder / "clone")
        machine.run(find_upgrade_command("several disks"), machine.folder / "clone")
    user = re.match(r"DYNAMO_KEY=(\S+)", credentials)[1].replace(".", ":", 1)
    listing = machine.run(f"{S3} -u {user} --cacert ca.pem https://store.example.com:9001/", folder)
    assert "<Name>written</Name>" in listing
    link = f"docker compose exec -e {credentials.split()[0]} disk1 dynamo link --upload written/a"
    output = machine.run(link, folder)
    assert "If they use store.example.com, give their URL with --node" in output
    link = f"{credentials} {sys.prefix}/bin/dynamo link --upload written/a"
    output = machine.run(f"{link} --node https://store.example.com:8001")
    url = re.search(r"https://store\.example\.com\S+", output)[0]
    machine.run(f"curl --fail --cacert ca.pem -X PUT -d hello '{url}'", folder)


@pytest.mark.repetition
def test_the_service_that_replaces_minio_becomes_healthy(machine):
    machine.serve_docker_api()
    (machine.folder / "compose.yaml").write_text(
        read_blocks("docs/guides/minio.md", "In a compose file")[0]
    )
    machine.run("docker compose up --detach")
    machine.until("podman healthcheck run $(docker compose ps --quiet minio)")
    assert "<Name>photos</Name>" in machine.run(f"{S3} -u minioadmin:minioadmin 127.0.0.1:9000/")


@pytest.mark.repetition
def test_the_application_starts_after_its_bucket_and_key_exist(machine):
    machine.serve_docker_api()
    clone = check_out(machine)
    (start,) = read_blocks(GUIDE, "With an application")
    machine.run(start, clone)
    url = machine.until("curl --silent --fail localhost:8080/upload-url?name=a.txt")
    upload = f"curl --silent --fail -i -X PUT -d hello -H 'Origin: http://localhost:8080' '{url}'"
    headers = machine.run(upload).lower()
    assert "access-control-allow-origin: http://localhost:8080" in headers
    assert "x-amz-expiration" in headers
    folder = clone / "examples/application"
    creation = f". ./.env; {S3} -u app:$APP_SECRET -X PUT localhost:9001/other"
    assert "403" in machine.attempt(creation, folder).stdout
    log = machine.run(
        "docker compose up --detach --force-recreate; docker compose logs apply", folder
    )
    assert "The cluster matches the file." in log
    (file,) = json.loads(machine.until("curl --silent --fail localhost:8080/files"))
    assert machine.run(f"curl --silent --fail '{file['url']}'") == "hello"
    machine.run("docker compose down", folder)
    assert machine.run("docker volume ls --quiet") == "application_store\n"
