"""Runs the Vault recipe of docs/guides/security.md under a real systemd."""

import shutil

import pytest

from tests.deploy.guides import read_blocks
from tests.deploy.systemd import Server
from tests.deploy.test_unit import LOG_IN, PREPARE, START
from tests.support.launcher import ROOT

pytestmark = [
    pytest.mark.long,
    pytest.mark.repetition,
    pytest.mark.needs("systemctl", "dbus-daemon", "curl", "openssl", "vault"),
]

PAGE = "docs/guides/security.md"
STORE, COPY, INSTALL = read_blocks(PAGE, "Keeping the secret in Vault")
(USE_COPY,) = read_blocks(PAGE, "If Vault is down")
RESTART, ADD, USE, REMOVE = read_blocks(PAGE, "Rotating the secret in Vault")

OPERATOR = "export VAULT_ADDR=http://127.0.0.1:8200 VAULT_TOKEN=operator\n"
LOG_IN_AS_ADMIN = LOG_IN.replace("/var/lib/dynamo/secrets/admin", "/run/dynamo/admin")
REBOOT = "systemctl stop dynamo; rm -r /run/dynamo; systemctl start dynamo"
CONTENT = "words that only the owner may read"
READ_FILE = (
    'curl -sSf -H "Authorization: Bearer $(cat first_key)" '
    f"127.0.0.1:8001/v1/buckets/docs/objects/visible-name | grep '{CONTENT}'"
)


def start_vault(server: Server) -> None:
    for program in ("vault", "openssl"):
        shutil.copy(str(shutil.which(program)), server.root / "usr/local/bin")
    shutil.copytree(ROOT / "conf/vault", server.root / "root", dirs_exist_ok=True)
    server.run(
        "mkdir -p /media/usb /usr/local/sbin\n"
        "systemd-run --unit vault -p StandardOutput=file:/root/vault.log"
        " vault server -dev -dev-root-token-id=operator -dev-no-store-token"
    )
    server.until("grep 'Root Token' vault.log")


def store_encrypted_file(server: Server) -> None:
    server.until("test -s /var/lib/dynamo/secrets/first_key")
    server.run(
        "mv /var/lib/dynamo/secrets/first_key .\n"
        "s3() { curl -sSf -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u $(sed 's/[.]/:/' first_key)"
        ' -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$@"; }\n'
        "s3 127.0.0.1:9001/docs\n"
        f"s3 127.0.0.1:9001/docs/visible-name -d '{CONTENT}' -H x-amz-server-side-encryption:AES256"
    )


def is_on_disk(server: Server, text: str) -> bool:
    paths = [path for name in ("var", "etc") for path in (server.root / name).rglob("*")]
    files = (path for path in paths if not path.is_symlink() and path.is_file())
    return any(text.encode() in file.read_bytes() for file in files)


def test_no_secret_reaches_the_disk_and_the_node_outlives_vault(server: Server) -> None:
    start_vault(server)
    server.run(OPERATOR + STORE + COPY + PREPARE + INSTALL + START + LOG_IN_AS_ADMIN)
    store_encrypted_file(server)
    old_secret = server.run("cat /run/dynamo/cluster")

    restart = f"{RESTART.rstrip()} || exit\n{READ_FILE}"
    steps = (ADD, restart, COPY, LOG_IN_AS_ADMIN, USE, restart, REMOVE, restart)
    server.run(OPERATOR + "\n".join(steps))
    new_secret = server.run("cat /run/dynamo/cluster")
    assert server.run("cat /media/usb/cluster").split() == [old_secret.strip(), new_secret.strip()]

    server.run(f"{OPERATOR}vault operator seal; systemctl restart dynamo; dynamo wait; {READ_FILE}")
    server.fail(REBOOT)
    server.until("journalctl -u dynamo > log; grep '/run/dynamo/cluster cannot be read' log")
    server.run(f"{OPERATOR}vault operator unseal \"$(sed -n 's/^Unseal Key: //p' vault.log)\"")
    server.until(READ_FILE)

    server.run("systemctl stop vault")
    server.fail(REBOOT)
    server.run(USE_COPY)
    server.until(READ_FILE)

    server.run("systemctl stop dynamo")
    admin_token = server.run("cat /run/dynamo/admin")
    key_secret = server.run("cut -d . -f 2 first_key")
    secrets = (old_secret, new_secret, admin_token, key_secret, CONTENT)
    assert [secret for secret in secrets if is_on_disk(server, secret.strip())] == []
    assert is_on_disk(server, "visible-name")
