"""The local checks of `dynamo doctor --conf`, and the health check of the image."""

import errno
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.config.client_certificates import issue_server_certificate
from dynamo.features.disks.folders import update_disk_list
from dynamo.features.disks.rules.disk_list import DiskList, ListedDisk
from dynamo.http.certificates import BadCertificate
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.state.layout_store import OUT_ROW
from dynamo.kernel.storage.state.standing_store import SUCCESSOR_ROW
from tests.kernel.peers.test_certificates import SECRET, operated
from tests.support.processes import ROOT, Cluster, free_ports, until
from tests.support.scripted_node import NOW, Reply, run_command


def doctor(store, more: str = ""):
    api, cluster = free_ports(2)
    listen = f"listen: {{api: '127.0.0.1:{api}', cluster: '127.0.0.1:{cluster}'}}"
    Path("node.yaml").write_text(f"node: {{name: n1, data_dir: data}}\n{listen}\n{more}")
    return run_command("doctor", "--conf", "node.yaml", url=store.url)


def write_certificate(host: str, issued_at: float) -> None:
    pair = issue_server_certificate("secret", "demo", [host], issued_at)
    Path("cert").write_bytes(pair.certificate)
    Path("key").write_bytes(pair.key)


def read_tree() -> dict[Path, tuple[int, int]]:
    paths = (path for path in Path().rglob("*") if path.name != "node.yaml")
    return {path: (path.stat().st_mtime_ns, path.stat().st_mode) for path in paths}


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ("tls: {cert: missing, key: missing}", "tls.cert: "),
        ("log: {audit: missing/audit.log}", "log.audit: "),
        ("cluster: {tls: {ca: missing}}", "needs cluster.secret"),
        (f"cluster: {{secret: {SECRET}, tls: {{ca: missing}}}}", "cluster.tls.ca: "),
    ],
)
def test_what_a_start_refuses_is_reported(store, settings, reason) -> None:
    result = doctor(store, settings)
    assert (result.exit_code, reason in " ".join(result.stdout.split())) == (11, True)
    assert not Path("data").exists()


def test_an_expired_member_certificate_is_named(store) -> None:
    with pytest.raises(BadCertificate):
        operated(Path(), "n1", name="n1", days=-1)
    files = "{ca: n1/ca.pem, cert: n1/cert.pem, key: n1/key.pem}"
    doctor(store, f"cluster: {{secret: {SECRET}, tls: {files}}}")
    output = " ".join(
        run_command("doctor", "--conf", "node.yaml", url="127.0.0.1:1").stdout.split()
    )
    assert re.search("n1 cannot start. cluster.tls.cert: .* It has expired.", output)
    assert "Start it" not in output


def test_a_read_only_data_directory_is_reported(store, monkeypatch) -> None:
    def refuse(**options):
        raise OSError(errno.EROFS, "Read-only file system")

    Path("data").mkdir()
    monkeypatch.setattr(tempfile, "TemporaryFile", refuse)
    result = doctor(store)
    assert (result.exit_code, "remount" in result.stdout) == (11, True)


def test_a_directory_that_another_node_uses_is_reported(store) -> None:
    with closing(LmdbEngine("data/store")):
        assert "in use by another process (pid" in " ".join(doctor(store).stdout.split())


@pytest.mark.parametrize(
    ("row", "reason"), [(OUT_ROW, "left the ring"), (SUCCESSOR_ROW, "has replaced it")]
)
def test_the_directory_of_a_former_member_is_reported(store, row, reason) -> None:
    with closing(LmdbEngine("data/store")) as engine:
        engine.commit([lambda txn: write_fact(txn, row, b"n9:7001")])
    tree = read_tree()
    assert reason in " ".join(doctor(store).stdout.split())
    assert read_tree() == tree


def test_the_first_start_of_a_public_node_with_disks_is_checked_without_a_change(store) -> None:
    api, cluster = free_ports(2)
    Path("disk").mkdir()
    Path("node.yaml").write_text(
        "node: {name: n1, data_dir: data, disks: [disk]}\n"
        f"listen: {{api: '0.0.0.0:{api}', cluster: '0.0.0.0:{cluster}'}}\n"
        f"advertise: {{api: '127.0.0.1:{api}', cluster: '127.0.0.1:{cluster}'}}"
    )
    tree = read_tree()
    assert "cannot start" not in run_command("doctor", "--conf", "node.yaml", url=store.url).stdout
    assert read_tree() == tree
    Path("disk").rmdir()
    assert "n1 cannot start" in run_command("doctor", "--conf", "node.yaml", url=store.url).stdout


@pytest.mark.live
@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_a_node_with_an_expired_public_certificate_is_found_running(store) -> None:
    api, cluster = free_ports(2)
    write_certificate("127.0.0.1", NOW - 400 * 86400)
    Path("node.yaml").write_text(
        "node: {name: n1, data_dir: data}\ntls: {cert: cert, key: key, required: true}\n"
        f"listen: {{api: '127.0.0.1:{api}', cluster: '127.0.0.1:{cluster}'}}"
    )
    twistd = Path(sys.executable).with_name("twistd")
    with open("log", "wb") as log:
        node = subprocess.Popen([twistd, "-n", "dynamo", "--conf", "node.yaml"], stdout=log)

    async def is_logged() -> bool:
        return "has expired" in Path("log").read_text()

    try:
        await until(is_logged, "the node reports its certificate")
        result = run_command("doctor", "--conf", "node.yaml", url=store.url)
    finally:
        node.kill()
        node.wait()
    assert "n1 is running" in result.stdout
    assert (result.exit_code, "tls.cert has expired" in result.stdout) == (11, True)


def test_a_seed_without_an_address_is_blamed_on_dns(store, monkeypatch) -> None:
    def fail_lookup(*arguments):
        raise socket.gaierror

    monkeypatch.setattr(socket, "create_connection", fail_lookup)
    report = doctor(store, "cluster: {seeds: ['localhost:1']}").stdout
    assert "warn  DNS has no address for localhost:1" in report


def test_an_unmounted_store_is_reported_and_left_alone(store) -> None:
    assert "cannot start" not in doctor(store).stdout
    assert not Path("data").exists()
    Path("data/chunks/00").mkdir(parents=True)
    Path("data/chunks/00/00ab").touch()
    Path("data/store").mkdir()
    result = doctor(store)
    assert (result.exit_code, "n1 cannot start" in result.stdout) == (11, True)
    assert not os.listdir("data/store")


@pytest.mark.live
@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_an_empty_mount_point_for_the_chunks_is_reported(store, tmp_path) -> None:
    cluster = Cluster(tmp_path, ["n1"], seeds=[])
    try:
        await cluster.start()
    finally:
        await cluster.close()
    [conf] = tmp_path.rglob("*.yaml")
    [chunks] = tmp_path.rglob("chunks")
    command = ("doctor", "--conf", str(conf))
    assert "cannot start" not in run_command(*command, url=store.url).stdout
    chunks.rename(tmp_path / "unmounted")
    chunks.mkdir()
    assert "n1 cannot start" in run_command(*command, url=store.url).stdout


@pytest.mark.parametrize(("host", "is_reported"), [("store.test", True), ("127.0.0.1", False)])
def test_a_certificate_without_the_advertised_address_is_reported(store, host, is_reported) -> None:
    write_certificate(host, NOW)
    assert ("does not cover" in doctor(store, "tls: {cert: cert, key: key}").stdout) is is_reported


def test_another_advertised_port_is_reported(store) -> None:
    assert "but advertises" in doctor(store, "advertise: {cluster: '127.0.0.1:1'}").stdout


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
def test_a_node_that_runs_at_another_address_need_not_be_started(store, monkeypatch, host) -> None:
    default_port, stopped_port, cluster_port = free_ports(3)
    monkeypatch.setattr("dynamo.cli.support.session.DEFAULT_NODE", f"127.0.0.1:{default_port}")
    running_port = store.url.rpartition(":")[2]
    outputs = []
    for address in (f"{host}:{running_port}", f"127.0.0.1:{stopped_port}"):
        Path("node.yaml").write_text(
            f"node: {{name: n1, data_dir: data}}\naccess: open\n"
            f"listen: {{api: '{address}', cluster: '127.0.0.1:{cluster_port}'}}\n"
            f"advertise: {{api: '127.0.0.1:{running_port}'}}"
        )
        result = run_command("doctor", "--conf", "node.yaml")
        outputs.append(" ".join(result.stdout.split()))
    assert f"Add --node 127.0.0.1:{running_port} " in outputs[0]
    assert ["Start it" in output for output in outputs] == [False, True]


def test_the_health_checks_of_containers_ignore_a_proxy(store) -> None:
    text = (ROOT / "Dockerfile").read_text().replace("\\\n", "")
    image_code = json.loads(re.search("HEALTHCHECK.* CMD (.*)", text)[1])[-1]
    guide_code = re.search('"(.*/readyz.*)"', (ROOT / "docs/guides/minio.md").read_text())[1]
    environ = {
        "http_proxy": f"http://127.0.0.1:{free_ports(1)[0]}",
        "DYNAMO_LISTEN_API": store.url.removeprefix("http://"),
    }
    store.prepare("GET /readyz", Reply(200))
    for code in (image_code, guide_code.replace("http://127.0.0.1:8001", store.url)):
        subprocess.run([sys.executable, "-c", code], env=environ, check=True)
    assert store.requests("GET", "/healthz")
    assert store.requests("GET", "/readyz")


def test_an_advertised_address_that_the_machine_lacks_is_reported(store) -> None:
    assert "not an address of this machine" not in doctor(store).stdout
    output = doctor(store, "advertise: {api: '192.0.2.7:8001'}").stdout
    assert "advertises 192.0.2.7, which is not an address of this machine" in output
    assert "correct advertise.api" in output


def check_exposed_node(store, settings: str, *, is_running: bool) -> tuple[int, str]:
    """Check a node that has had a cluster secret. Return the status and the output."""
    api, cluster = free_ports(2)
    api = store.url.rpartition(":")[2] if is_running else api
    Path("data/chunks/tmp").mkdir(parents=True, exist_ok=True)
    Path("data/secrets").mkdir(exist_ok=True)
    Path("data/secrets/members.pem").touch()
    Path("data/verbatim").touch()
    Path("node.yaml").write_text(
        f"node: {{name: n1, data_dir: data}}\n{settings}\n"
        f"listen: {{api: '127.0.0.1:{api}', cluster: '0.0.0.0:{cluster}'}}\n"
        f"advertise: {{cluster: '127.0.0.1:{cluster}'}}"
    )
    tree = read_tree()
    result = run_command("doctor", "--conf", "node.yaml", url=store.url)
    assert read_tree() == tree
    return result.exit_code, " ".join(result.stdout.split())


@pytest.mark.parametrize(
    ("settings", "key"),
    [
        ("", "cluster.secret"),
        ('cluster: {secret: "${SERVICE_SECRET}"}', "cluster.secret"),
        ('cluster: {secret_file: "${CREDENTIALS_DIRECTORY}/secret"}', "cluster.secret"),
        (f'cluster: {{secret: {SECRET}, admin_token: "${{TOKEN}}"}}', "cluster.admin_token"),
        ('bootstrap: {key_id: root, key_secret: "${KEY}"}', "bootstrap.key_secret"),
        ("bootstrap: {key_id: root}", "bootstrap.key_secret"),
        ('bootstrap: {key_id: "${ID}", key_secret: "${KEY}"}', "bootstrap.key_id"),
    ],
)
def test_an_unseen_secret_is_a_note_only_beside_a_running_node(store, settings, key) -> None:
    status, output = check_exposed_node(store, settings, is_running=True)
    assert (status, f"note {key} was not checked" in output) == (0, True), output
    status, output = check_exposed_node(store, settings, is_running=False)
    assert (status, "was not checked" in output) == (11, False), output


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ("log: {audit: missing/audit.log}", "missing/audit.log cannot be written"),
        ("cluster: {secret_file: missing}", "cluster.secret_file"),
        ('cluster: {name: "${NAME}"}', "needs the variable NAME"),
    ],
)
def test_an_unseen_secret_hides_no_other_fault(store, settings, reason) -> None:
    status, output = check_exposed_node(store, settings, is_running=True)
    assert (status, reason in output) == (11, True), output


def test_a_removed_disk_is_only_a_note(store) -> None:
    api, cluster = free_ports(2)
    disk = Path("disk").absolute()
    disk.mkdir()
    Path("data").mkdir()
    update_disk_list(
        Path("data"), lambda _: DiskList(seen=(str(disk),)).put(ListedDisk(0, 0, 0, ""))
    )
    Path("node.yaml").write_text(
        "node: {name: n1, data_dir: data, disks: [disk]}\n"
        f"listen: {{api: '127.0.0.1:{api}', cluster: '127.0.0.1:{cluster}'}}"
    )
    result = run_command("doctor", "--conf", "node.yaml", url=store.url)
    advice = "is no longer a disk of n1. Delete its entry from node.disks."
    assert (result.exit_code, advice in " ".join(result.stdout.split())) == (0, True), result.stdout
