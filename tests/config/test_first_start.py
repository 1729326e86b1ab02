"""The first start of a node: which secrets it makes, and which it asks for."""

import errno
import os
import shlex
import shutil
import socket
import stat
from pathlib import Path
from typing import Any

import pytest

from dynamo import log
from dynamo.config import ConfigError, build
from dynamo.config.client_certificates import derive_client_ca_pems
from dynamo.config.first_start import Preparation, prepare_secrets
from dynamo.config.secret_strength import is_weak
from dynamo.config.seed_inquiry import SeedProbeResult
from dynamo.config.suggested_commands import format_invite_command, format_login_command
from dynamo.features.access.keys import NewKey
from dynamo.features.access.setup import announce_first_key, log_new_cluster
from tests.support.logs import hearing

HERE, THERE = "127.0.0.1", "192.0.2.1"
STRONG = "wJalrXUtnFEMI7MDENGbPxRfiCYEXAMPLEKEY1234567"
NOBODY, CLOSED = SeedProbeResult(), SeedProbeResult(is_running=True)
TOKEN = "a token that an operator chose"


def start(
    folder: Path,
    api: str = HERE,
    cluster: str = HERE,
    settings: dict[str, Any] | None = None,
    news: SeedProbeResult = NOBODY,
    **sections: Any,
) -> Preparation:
    """Prepare the start of a node with these hosts in `listen` and these settings of `cluster`."""
    listen = {"api": f"{api}:8001", "cluster": f"{cluster}:7001"}
    config = build(
        {
            "node": {"name": "n1", "data_dir": str(folder / "data")},
            "listen": listen,
            "cluster": settings or {},
            **sections,
        }
    )
    return prepare_secrets(
        config, os.urandom, lambda seeds, name: news if seeds else SeedProbeResult()
    )


def use(folder: Path) -> None:
    """Make the data directory look as after a first start."""
    (folder / "data" / "store").mkdir(parents=True, exist_ok=True)


def files(folder: Path) -> set[str]:
    return {path.name for path in (folder / "data" / "secrets").glob("*")}


def test_a_local_node_makes_no_secrets(tmp_path: Path) -> None:
    made = start(tmp_path, access="local")
    assert (made.config.cluster.secrets, made.certificate_secrets) == ((), ())
    assert not (tmp_path / "data").exists()


def test_the_first_node_of_a_cluster_makes_its_secrets_and_keeps_them(tmp_path: Path) -> None:
    made = start(tmp_path, THERE, THERE)
    (secret,) = made.config.cluster.secrets
    assert not is_weak(secret)
    assert made.certificate_secrets == (secret,)
    assert made.shared_admin_token not in ("", secret)
    assert files(tmp_path) == {"cluster", "admin", "ca.pem", "members.pem"}
    for path in (tmp_path / "data", tmp_path / "data" / "secrets"):
        assert stat.S_IMODE(path.stat().st_mode) == 0o700
    for path in (tmp_path / "data" / "secrets").iterdir():
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
    use(tmp_path)
    again = start(tmp_path, THERE, THERE)
    assert again.config.cluster == made.config.cluster
    assert again.shared_admin_token == made.shared_admin_token


def test_key_auth_requires_an_admin_token_even_on_one_machine(tmp_path: Path) -> None:
    """Clients of other machines may come through a proxy."""
    made = start(tmp_path, access="keys")
    assert made.shared_admin_token != ""
    assert files(tmp_path) == {"admin"}
    used = tmp_path / "used"
    use(used)
    again = start(used, access="keys")
    assert again.shared_admin_token == ""
    assert again.spare_admin_token != "", "The cluster may have had no use for a token until now."


def test_a_node_without_other_seeds_than_itself_is_the_first(tmp_path: Path) -> None:
    settings = {"seeds": [f"{THERE}:7001"]}
    assert start(tmp_path, THERE, THERE, settings).config.cluster.secrets != ()


def test_a_new_node_joins_only_with_the_secret(tmp_path: Path) -> None:
    """It only offers an admin token if the cluster turns out to have none."""
    settings = {"seeds": ["192.0.2.2:7001"]}
    with pytest.raises(ConfigError, match="`dynamo invite` on another node prints it"):
        start(tmp_path, THERE, THERE, settings, CLOSED)
    made = start(tmp_path, THERE, THERE, {**settings, "secret": STRONG})
    assert made.config.cluster.secrets == (STRONG,)
    assert made.shared_admin_token == ""
    assert made.spare_admin_token != "", "Nodes that start together have no first one."
    assert files(tmp_path) == {"ca.pem", "members.pem"}


@pytest.mark.parametrize("is_used", [False, True])
def test_a_reachable_cluster_port_needs_a_secret_or_a_null_at_every_start(tmp_path, is_used):
    if is_used:
        use(tmp_path)
    settings = {"seeds": ["192.0.2.2:7001"]}
    with pytest.raises(ConfigError, match=r"is missing.*`secret: \[null\]`"):
        start(tmp_path, HERE, THERE, settings, SeedProbeResult(True, has_no_keys=True))
    config = start(tmp_path, THERE, THERE, {**settings, "secret": [None]}).config
    assert config.cluster.sends_open
    assert config.requires_keys


def test_local_access_is_only_for_loopback_and_yields_to_a_bootstrap_key(tmp_path):
    assert start(tmp_path).config.requires_keys
    with pytest.raises(ConfigError, match="access: is local, but other machines can reach"):
        start(tmp_path, THERE, access="local")
    bootstrap = {"key_id": "app", "key_secret": "app-secret"}
    assert start(tmp_path, access="local", bootstrap=bootstrap).config.requires_keys


def test_no_message_advises_deleting_the_cluster_secret(tmp_path: Path) -> None:
    start(tmp_path, THERE, THERE)
    (tmp_path / "data" / "secrets" / "cluster").write_bytes(b"")
    with pytest.raises(ConfigError, match=r"Copy it from another node or a backup$"):
        start(tmp_path, THERE, THERE)


def test_a_node_that_has_lost_all_its_secrets_does_not_open_its_port_to_everybody(
    tmp_path: Path,
) -> None:
    made = start(tmp_path, THERE, THERE)
    use(tmp_path)
    shutil.rmtree(tmp_path / "data" / "secrets")
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"If the cluster has a secret, give it to this node"):
            start(tmp_path, THERE, THERE)
    secrets = made.config.cluster.secrets
    again = start(tmp_path, THERE, THERE, {"secret": list(secrets)})
    assert again.config.cluster.secrets == secrets


def test_files_that_belong_to_somebody_else_are_reported(tmp_path: Path) -> None:
    (tmp_path / "data" / "secrets" / "members.pem").mkdir(parents=True)
    with pytest.raises(ConfigError, match=r"members\.pem cannot be written .*has that path"):
        start(tmp_path, settings={"secret": STRONG})


def test_a_full_disk_is_reported_as_such(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(ConfigError, match=r"No space left on device\); free up space on its disk"):
        start(tmp_path, THERE, THERE)


def test_a_new_node_rejects_a_weak_secret_unless_its_cluster_runs(tmp_path: Path) -> None:
    """A node that was used before goes on with it. So does a new one that also knows a good one,
    because the cluster may be about to change its secret."""
    with pytest.raises(ConfigError, match=r"can be guessed.*openssl rand"):
        start(tmp_path, THERE, THERE, {"secret": "demo"})
    joining = {"secret": "demo", "seeds": ["192.0.2.9:7001"]}
    with pytest.raises(ConfigError, match="None of them responds"):
        start(tmp_path, THERE, THERE, joining)
    assert start(tmp_path, THERE, THERE, joining, CLOSED).config.cluster.secrets == ("demo",)
    both = start(tmp_path, THERE, THERE, {"secret": ["demo", STRONG]})
    assert both.config.cluster.secrets == ("demo", STRONG)
    assert start(tmp_path, THERE, HERE, {"secret": "demo"}).config.cluster.secrets == ("demo",)
    use(tmp_path)
    assert start(tmp_path, THERE, THERE, {"secret": "demo"}).config.cluster.secrets == ("demo",)


def test_clients_get_tls_also_if_the_cluster_has_no_secret(tmp_path: Path) -> None:
    """Nodes on one machine need no secret, but their clients may be elsewhere."""
    made = start(tmp_path, THERE, HERE)
    assert made.config.cluster.secrets == ()
    assert len(made.certificate_secrets) == 1
    use(tmp_path)
    assert start(tmp_path, THERE, HERE).certificate_secrets == made.certificate_secrets


def test_operator_token_and_certificate_override_generated_ones(tmp_path: Path) -> None:
    tls = {"cert": "cert.pem", "key": "key.pem"}
    made = start(tmp_path, THERE, THERE, {"admin_token": TOKEN}, tls=tls)
    assert (made.shared_admin_token, made.certificate_secrets) == ("", ())
    assert files(tmp_path) == {"cluster", "members.pem"}


def test_an_admin_token_that_is_too_short_is_rejected_wherever_it_is(tmp_path: Path) -> None:
    start(tmp_path, THERE, THERE)
    (tmp_path / "data" / "secrets" / "admin").write_text("admin\n")
    with pytest.raises(ConfigError, match=r"secrets/admin: .* at least 16 characters"):
        start(tmp_path, THERE, THERE)


def test_certificates_between_members_need_a_secret_too(tmp_path: Path) -> None:
    for secret in (None, [STRONG, None]):
        with pytest.raises(ConfigError, match="encrypts the gossip"):
            start(tmp_path, settings={"secret": secret, "tls": {"ca": "ca.pem"}})


def test_a_node_that_only_joins_generates_no_credentials_without_seeds(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="`dynamo invite`"):
        start(tmp_path, "0.0.0.0", "192.0.2.1", {"join_only": True}, advertise={"api": "a:8001"})
    made = start(tmp_path, settings={"join_only": True}, access="keys")
    assert (made.starts_cluster, made.shared_admin_token, files(tmp_path)) == (False, "", set())


def test_invitation_contains_all_shared_settings(tmp_path: Path) -> None:
    settings = {"name": "my files", "secret": 'it\'s "$secret"', "partitions": 512}
    made = start(tmp_path, HERE, HERE, settings, replication={"n": 2})
    assert shlex.split(format_invite_command(made.config)) == [
        'DYNAMO_CLUSTER_SECRET=it\'s "$secret"',
        *("dynamo", "init", "--join", "127.0.0.1:7001"),
        *("--set", "cluster.join_only=true"),
        *("--set", "cluster.name=my files"),
        *("--set", "cluster.partitions=512", "--set", "replication.n=2"),
    ]


def test_invitation_contains_all_secrets_during_rotation(tmp_path: Path) -> None:
    made = start(tmp_path, settings={"secret": [None, STRONG]})
    assert (
        shlex.split(format_invite_command(made.config))[-1] == f'cluster.secret=[null, "{STRONG}"]'
    )


@pytest.mark.parametrize("mode", [0o600, 0o640, None])
def test_secrets_are_logged_only_to_a_private_log(
    tmp_path: Path, mode: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a mode the log is a socket, as under systemd."""
    made, key = start(tmp_path, THERE, THERE), NewKey("DK1", "the-secret-of-the-key")
    one, other = socket.socketpair()
    with one, other, open(tmp_path / "log", "w+") as file:
        os.fchmod(file.fileno(), mode or 0)
        monkeypatch.setattr(log, "_is_private", False)
        output = log.LogOutput(file.fileno() if mode else one.fileno())
        with hearing(log.observer(output, "json", log.level())):
            log_new_cluster(made)
            announce_first_key(made, key)
        written = (tmp_path / "log").read_text() if mode else other.recv(100_000).decode()
    secrets = (made.shared_admin_token, made.config.cluster.secrets[0], key.secret)
    assert [secret in written for secret in secrets] == [mode == 0o600] * 3
    assert "secrets/first_key" in written
    assert (tmp_path / "data/secrets/first_key").read_text() == "DK1.the-secret-of-the-key\n"


def test_the_command_for_a_login_names_the_authority_if_the_node_made_its_certificate(
    tmp_path: Path,
) -> None:
    plain = format_login_command(start(tmp_path), "DYNAMO_KEY", "DK1.s")
    assert plain == "DYNAMO_KEY=DK1.s dynamo login http://127.0.0.1:8001"
    made = format_login_command(start(tmp_path, THERE), "DYNAMO_KEY", "DK1.s")
    authority = tmp_path / "data" / "secrets" / "ca.pem"
    assert made == f"DYNAMO_KEY=DK1.s dynamo login https://192.0.2.1:8001 --ca {authority}"


def test_a_full_disk_prevents_a_start_only_if_clients_need_another_authority(tmp_path, monkeypatch):
    def fail(*_: Any, **__: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    secrets = start(tmp_path, THERE, THERE).certificate_secrets
    use(tmp_path)
    monkeypatch.setattr("dynamo.config.secret_folder.replace_file", fail)
    assert start(tmp_path, THERE, THERE).certificate_secrets == secrets
    (tmp_path / "data/secrets/ca.pem").write_bytes(derive_client_ca_pems([STRONG], "demo"))
    with pytest.raises(ConfigError, match=r"ca\.pem cannot be written"):
        start(tmp_path, THERE, THERE)
