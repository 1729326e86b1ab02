"""The first lines that a node logs, and its warnings of what strangers could do."""

import os
from pathlib import Path
from typing import Any

import pytest
from twisted.logger import LogLevel, formatEvent

from dynamo.config import Config, build
from dynamo.config.first_start import Preparation
from dynamo.config.yaml_file import load
from dynamo.ops.startup_log import log_endpoints, log_startup, security_warnings
from tests.support.logs import hearing

STRONG = "wJalrXUtnFEMI7MDENGbPxRfiCYEXAMPLEKEY1234567"
OTHER = "9XbT2mQeLr6YkVh0Zs4WcNa8DfGj3PuHiEo5RtKxMq1w"


def exposed(host: str, secret: Any = STRONG) -> Config:
    """Return a configuration whose cluster port is at `host`."""
    listen = {"api": "127.0.0.1:8001", "cluster": f"{host}:7001"}
    advertise = {"cluster": "192.0.2.1:7001"}
    return build({"listen": listen, "advertise": advertise, "cluster": {"secret": secret}})


@pytest.mark.parametrize(
    ("host", "secret", "warned"),
    [
        ("127.0.0.1", None, False),
        ("127.0.0.2", None, False),
        ("[::1]", None, False),
        ("localhost", None, False),
        ("localhost", "s", False),
        ("0.0.0.0", None, True),
        ("192.0.2.1", None, True),
        ("n1.example", None, True),
        ("0.0.0.0", STRONG, False),
        ("0.0.0.0", [STRONG, OTHER], False),
        ("0.0.0.0", "correct horse battery staple", True),
        ("0.0.0.0", [STRONG, "demo"], True),
    ],
)
def test_a_node_warns_if_other_machines_can_reach_it_and_it_has_no_good_secret(
    host: str, secret: Any, warned: bool
) -> None:
    events: list[Any] = []
    with hearing(events.append):
        log_startup(exposed(host, secret), requires_keys=False)
    assert any(event["log_level"] is LogLevel.warn for event in events) is warned


@pytest.mark.parametrize("port", ["api", "s3", "admin"])
def test_a_node_warns_if_other_machines_need_no_key(port: str) -> None:
    listen = {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001", port: "192.0.2.1:8080"}
    config = build({"listen": listen})
    assert list(security_warnings(config, requires_keys=True)) == []
    (warning,) = security_warnings(config, requires_keys=False)
    assert "anybody who reaches 192.0.2.1:8080 can read" in warning


def test_a_node_warns_of_a_secret_that_every_user_can_read(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text(STRONG)
    conf = tmp_path / "n.yaml"
    conf.write_text(
        "listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}\ncluster: {secret_file: secret}\n"
    )
    config = load(conf, host_name="n1")
    conf.chmod(0o644)  # It has no secret itself.
    secret.chmod(0o644)
    assert [
        f"chmod 600 {secret}" in text for text in security_warnings(config, requires_keys=False)
    ] == [True]
    secret.chmod(0o640)
    assert list(security_warnings(config, requires_keys=False)) == []
    conf.write_text(conf.read_text().replace("secret_file: secret", f"secret: {STRONG}"))
    (warning,) = security_warnings(load(conf, host_name="n1"), requires_keys=False)
    assert f"chmod 600 {conf}" in warning


@pytest.mark.parametrize(
    ("s3", "secrets", "urls"),
    [
        (None, (), "http://127.0.0.1:8001/ and S3 is off, because listen.s3 is not set"),
        (
            "127.0.0.1:9001",
            (STRONG,),
            "https://127.0.0.1:8001/ and S3 is at https://127.0.0.1:9001",
        ),
    ],
)
def test_a_node_names_its_console_and_s3(s3: str | None, secrets: Any, urls: str) -> None:
    config = build({"listen": {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001", "s3": s3}})
    events: list[Any] = []
    with hearing(events.append):
        log_endpoints(Preparation(config, certificate_secrets=secrets))
    assert list(map(formatEvent, events)) == [f"The web console is at {urls}"]


def test_root_is_warned_of_a_store_that_another_user_owns(tmp_path, monkeypatch) -> None:
    (tmp_path / "store").mkdir()
    owner = os.geteuid() or 1000
    os.chown(tmp_path / "store", owner, -1)
    listen = {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}
    config = build({"listen": listen, "node": {"data_dir": str(tmp_path)}})
    for user in (0, owner):
        monkeypatch.setattr(os, "geteuid", lambda user=user: user)
        events: list[Any] = []
        with hearing(events.append):
            log_startup(config, requires_keys=False)
        assert any(event["log_level"] is LogLevel.warn for event in events) is (user == 0)
