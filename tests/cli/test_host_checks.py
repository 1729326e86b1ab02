"""The local checks of `dynamo doctor --conf`, and the health check of the image."""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.config.client_certificates import issue_server_certificate
from tests.support.processes import ROOT, Cluster, free_ports
from tests.support.scripted_node import NOW, Reply, run_command


def doctor(store, more: str = ""):
    api, cluster = free_ports(2)
    listen = f"listen: {{api: '127.0.0.1:{api}', cluster: '127.0.0.1:{cluster}'}}"
    Path("node.yaml").write_text(f"node: {{name: n1, data_dir: data}}\n{listen}\n{more}")
    return run_command("doctor", "--conf", "node.yaml", url=store.url)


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
    Path("cert").write_bytes(issue_server_certificate("secret", "demo", [host], NOW).certificate)
    assert ("does not cover" in doctor(store, "tls: {cert: cert, key: key}").stdout) is is_reported


def test_another_advertised_port_is_reported(store) -> None:
    assert "but advertises" in doctor(store, "advertise: {cluster: '127.0.0.1:1'}").stdout


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
def test_a_node_that_runs_at_another_address_need_not_be_started(store, monkeypatch, host) -> None:
    default_port, stopped_port, cluster_port = free_ports(3)
    monkeypatch.setattr("dynamo.cli_support.session.DEFAULT_NODE", f"127.0.0.1:{default_port}")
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
    guide_code = re.search('"(.*/readyz.*)"', (ROOT / "docs/MINIO.md").read_text())[1]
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
