"""The cut-over and the way back of docs/guides/minio.md, with the guide's own commands."""

import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import trustme
import yaml

from tests.clients.s3_server import COMMAND_S, find_installed
from tests.deploy.guides import read_blocks
from tests.support.machines import Machine
from tests.support.prerequisites import require
from tests.support.processes import ROOT, merge_settings

GUIDE = "docs/guides/minio.md"
HOST = "minio.example.com"
ADDRESS = "192.0.2.1"
ROOT_KEY = "minioadmin"


def find_code(beginning: str) -> str:
    """Return the guide's first inline code that begins with a text."""
    return re.findall(f"`({re.escape(beginning)}[^`]*)`", (ROOT / GUIDE).read_text())[0]


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    """Return a machine that has MinIO's host name, and a node from `dynamo init`."""
    find_installed(monkeypatch)
    require("linux", "unshare", "nsenter", "ip", "curl", "minio", "mc", "rclone")
    with ExitStack() as closing:
        try:
            made = Machine(tmp_path / "machine", None, closing)
            (made.folder / "hosts").write_text(f"127.0.0.1 localhost\n{ADDRESS} {HOST}\n")
            with_hosts = 'mount --bind hosts /etc/hosts && exec "$@"'
            made.enter += ["unshare", "--mount", "sh", "-c", with_hosts, "-"]
            made.run(f"ip link set lo up; ip address add {ADDRESS}/32 dev lo")
        except (AssertionError, FileNotFoundError) as error:
            pytest.skip(f"this machine cannot have networks of its own: {error}")
        made.env |= {"HOME": str(made.folder), "DYNAMO_BACKUP_PASSPHRASE": "a long passphrase"}
        made.leave_running(f"dynamo init --name n1 --address {ADDRESS}", until="DYNAMO_KEY=")
        yield made


def issue_certificate(machine: Machine) -> None:
    authority = trustme.CA()
    certificate = authority.issue_cert(HOST)
    (machine.folder / "certs").mkdir()
    authority.cert_pem.write_to_path(machine.folder / "ca.pem")
    certificate.cert_chain_pems[0].write_to_path(machine.folder / "certs/public.crt")
    certificate.private_key_pem.write_to_path(machine.folder / "certs/private.key")
    for name in ("SSL_CERT_FILE", "CURL_CA_BUNDLE"):
        machine.env[name] = str(machine.folder / "ca.pem")


def start_minio(machine: Machine, scheme: str, port: int) -> None:
    """Start MinIO, which mc then knows as `old`."""
    server = f"minio server drive --address :{port} --certs-dir certs"
    machine.leave_running(f"MINIO_BROWSER=off MINIO_UPDATE=off {server}", until="API: http")
    machine.env["MC_HOST_old"] = f"{scheme}://{ROOT_KEY}:{ROOT_KEY}@{HOST}:{port}"


def cut_over(machine: Machine, scheme: str) -> None:
    key, copy, finish, settings, login, backup = read_blocks(GUIDE, "Migrating objects and keys")
    with_token = "DYNAMO_ADMIN_TOKEN=$(cat data/n1/secrets/admin)"
    machine.run(f"{with_token} dynamo login https://{ADDRESS}:8001 --ca data/n1/secrets/ca.pem")
    options = "--yes --source-ca ca.pem" if scheme == "https" else "--yes"
    commands = (copy + finish).replace("https:", f"{scheme}:").replace("\n", f" {options}\n")
    machine.run(key + commands, COMMAND_S)

    for process in machine.processes:
        process.terminate()
        process.wait()
    changes = yaml.safe_load(settings)
    if scheme == "http":
        changes |= yaml.safe_load(find_code("tls: "))
    conf = machine.folder / "node.yaml"
    conf.write_text(yaml.safe_dump(merge_settings(yaml.safe_load(conf.read_text()), changes)))
    machine.leave_running("dynamo start", until=f"{HOST}:9000")
    ready = f"{scheme}://{HOST}:9000/minio/health/ready"
    machine.run(f"curl -fsS --retry 50 --retry-delay 1 --retry-all-errors {ready}")
    if scheme == "https":
        machine.run(f"{with_token} {login}")
    machine.run(backup.replace("/mnt/", ""))


def configure_rclone(machine: Machine, scheme: str) -> None:
    with_key = "DYNAMO_KEY=$(cat data/n1/secrets/first_key)"
    connect = find_code("dynamo connect rclone").replace("URL", f"{scheme}://{HOST}:9000")
    remote = machine.run(f"{with_key} {connect}")
    copy = re.sub("(access_key.*=).*", rf"\1 {ROOT_KEY}", remote.replace("[dynamo]", "[minio]"))
    (machine.folder / "rclone").mkdir(exist_ok=True)
    (machine.folder / "rclone/rclone.conf").write_text(remote + copy.replace(":9000", ":9100"))


@pytest.mark.parametrize("scheme", ["https", "http"])
def test_applications_move_here_and_back(machine: Machine, scheme: str) -> None:
    if scheme == "https":
        issue_certificate(machine)
    start_minio(machine, scheme, 9000)
    machine.env["MC_HOST_app"] = f"{scheme}://app:app-secret@{HOST}:9000"
    machine.run(
        "mc mb old/photos; mc admin user add old app app-secret\n"
        "mc admin policy attach old readwrite --user app\n"
        "echo first > file; mc cp --tags a=1 file app/photos/kept; mc cp file app/photos/replaced"
    )

    cut_over(machine, scheme)
    assert machine.run("mc cat app/photos/kept") == "first\n"
    configure_rclone(machine, scheme)
    machine.run(
        "echo later > file; touch -d '2 days ago' file; rclone copyto file dynamo:photos/replaced\n"
        "gzip -k file\n"
        "mc cp --attr 'owner=ann;Cache-Control=no-cache;Content-Encoding=gzip' file.gz app/photos"
    )

    start_minio(machine, scheme, 9100)
    machine.run(f"{find_code('rclone copy --update')} {find_code('dynamo:')}")
    assert machine.run("mc cat old/photos/replaced") == "later\n"
    assert machine.run("mc cat old/photos/file.gz | gunzip") == "later\n"
    headers = machine.run("mc stat old/photos/file.gz")
    assert [value for value in ("ann", "no-cache", "gzip") if f": {value}" not in headers] == []
    assert '{"a":"1"}' in machine.run("mc tag list --json old/photos/kept")
