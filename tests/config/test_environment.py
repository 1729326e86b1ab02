"""Settings from environment variables. They are checked like those in the file."""

from pathlib import Path

import pytest

from dynamo.config import Address, ConfigError, load
from dynamo.config.environment import VARIABLES
from dynamo.config.schema import Webhook
from dynamo.config.validation import RULES
from dynamo.config.yaml_file import NO_FILE

FILE = """
node: {name: n1, zone: z1}
listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}
"""

BAD = {
    "DYNAMO_REPLICATION_N": ("three", "'three' is not a whole number of 1 or more; use e.g. 3"),
    "DYNAMO_REPLICATION_W": ("4", "4 is above replication.n; use quorum or at most 3"),
    "DYNAMO_NAME": ("a/b", "'a/b' is not a name of 1 to 128 bytes without control characters or "
                    "'/' or '~'; use e.g. n1"),
    "DYNAMO_JOIN": ("n1:7001,n2", "'n2' is not an address host:port with a port of 1 to 65535; "
                    "did you mean n2:7001?"),
    "DYNAMO_CLUSTER_SEED": ("n1:7001", "is not a setting; did you mean DYNAMO_CLUSTER_SEEDS?"),
    "DYNAMO_DATA_DIR": ("/data", "is not a setting; did you mean DYNAMO_NODE_DATA_DIR?"),
    "DYNAMO_CLUSTER_SECRET": ("abc\r", "the value has an invisible character; type it again"),
    "DYNAMO_EVENTS_WEBHOOKS_W_URL": ("host:80", "is malformed; use http://HOST:PORT/PATH or https://HOST/PATH"),
    "DYNAMO_LIMITS_MEMORY_BYTES": ("-1GB", "'-1GB' is negative; leave out the minus"),
    "DYNAMO_CLUSTER_SECRETS": ("a,b", """is not a list; write it like '["NEW", "OLD"]'"""),
    "DYNAMO_NODE_WEIGHT": ("1\udcff", "is not UTF-8; type it again"),
    "DYNAMO_XYZ": ("1", "is not a setting; see conf/node.yaml"),
}  # fmt: skip


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "n.yaml"
    path.write_text(FILE)
    return path


def test_variable_overrides_the_config_file(file: Path) -> None:
    environ = {
        "DYNAMO_NAME": "007",
        "DYNAMO_JOIN": "n1:7001, [::1]:7001",
        "DYNAMO_NODE_DATA_DIR": str(file.parent / "elsewhere"),
        "DYNAMO_LISTEN_API": "127.0.0.1:8009",
        "DYNAMO_ADVERTISE_NAMES": "store.example.com",
        "DYNAMO_CLUSTER_SECRET": "12,34",
        "DYNAMO_REPLICATION_N": "5",
        "DYNAMO_REPLICATION_R": "2",
        "DYNAMO_REPLICATION_W": "quorum",
        "DYNAMO_GOSSIP_STREAM_PROBE": "false",
        "DYNAMO_LIMITS_REQUEST_TIMEOUT": "2.5",
        "DYNAMO_LOG_FORMAT": "json",
    }
    config = load(file, host_name="host", environ=environ)
    assert (config.node.name, config.node.zone) == ("007", "z1")
    assert config.node.data_dir == file.parent / "elsewhere"
    assert config.cluster.seeds == (Address("n1", 7001), Address("::1", 7001))
    assert config.cluster.secrets == ("12,34",)
    assert config.listen.api == config.advertise.api == Address("127.0.0.1", 8009)
    assert config.listen.cluster == Address("127.0.0.1", 7001)
    assert config.advertise.names == ("store.example.com",)
    replication = config.replication
    assert (replication.n, replication.r, replication.w) == (5, 2, "quorum")
    assert (config.gossip.stream_probe, config.limits.request_timeout) == (False, 2.5)
    assert config.log.format == "json"


def test_every_setting_has_a_variable() -> None:
    assert set(VARIABLES.values()) == {*RULES, "access", "events.webhooks"}


@pytest.mark.parametrize(
    "environ",
    [
        {"DYNAMO_EVENTS_WEBHOOKS": '{"w": {"url": "http://192.0.2.7/", "timeout": "1m"}}'},
        {"DYNAMO_EVENTS_WEBHOOKS": "w: {url: http://192.0.2.7/, timeout: 60}"},
        {
            "DYNAMO_EVENTS_WEBHOOKS_W_URL": '"http://192.0.2.7/"\r',
            "DYNAMO_EVENTS_WEBHOOKS_W_TIMEOUT": "60",
        },
    ],
)
def test_a_webhook_can_come_from_variables(file: Path, environ: dict[str, str]) -> None:
    webhooks = load(file, host_name="host", environ=environ).events.webhooks
    assert webhooks == {"w": Webhook(url="http://192.0.2.7/", timeout=60)}


def test_a_variable_gives_a_webhook_of_the_file_its_token(file: Path) -> None:
    file.write_text(FILE + "events: {webhooks: {My-Hook: {url: 'http://a/', token_file: none}}}")
    environ = {"DYNAMO_EVENTS_WEBHOOKS_MY_HOOK_TOKEN": "12345"}
    webhooks = load(file, host_name="host", environ=environ).events.webhooks
    assert webhooks == {"My-Hook": Webhook(url="http://a/", token="12345")}


def test_lists_and_null_can_come_from_variables(file: Path) -> None:
    file.write_text(FILE + "log: {audit: audit.log}\naccess: keys")
    environ = {
        "DYNAMO_CLUSTER_SECRETS": '["new, really", null]',
        "DYNAMO_JOIN": '["a:7001", "[::1]:7001"]',
        "DYNAMO_LOG_AUDIT": "null",
        "DYNAMO_ACCESS": "null",
    }
    config = load(file, host_name="host", environ=environ)
    assert config.cluster.listed_secrets == ("new, really", None)
    assert config.cluster.seeds == (Address("a", 7001), Address("::1", 7001))
    assert (config.log.audit, config.access) == (None, None)


def test_a_path_may_come_from_a_file_of_variables_as_windows_saves_it(file: Path) -> None:
    file.with_name("secret").write_text("the secret")
    environ = {"DYNAMO_CLUSTER_SECRET_FILE": '"secret"\r'}
    assert load(file, host_name="host", environ=environ).cluster.secret == "the secret"


def test_a_node_needs_no_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    environ = {"DYNAMO_LISTEN_API": "127.0.0.1:1", "DYNAMO_LISTEN_CLUSTER": "127.0.0.1:2"}
    config = load(NO_FILE, host_name="host", environ=environ)
    assert (config.node.data_dir, config.file) == (tmp_path / "data/host", None)
    with pytest.raises(ConfigError, match=r"^environment: DYNAMO_LISTEN_CLUSTER: is missing"):
        load(NO_FILE, host_name="host", environ={"DYNAMO_LISTEN_API": "127.0.0.1:1"})


def test_other_variables_change_nothing(file: Path) -> None:
    """An empty one is not set. The command `dynamo` and Kubernetes have variables of their own."""
    environ = {
        "DYNAMO_NAME": "",
        "DYNAMO_NODE": "http://127.0.0.1:8001",
        "DYNAMO_SERVICE_HOST": "10.0.0.1",
        "DYNAMO_PORT_8001_TCP_ADDR": "10.0.0.1",
        "DYNAMO_CLUSTER_SERVICE_PORT": "7001",
        "DYNAMODB_TABLE": "t",
        "HOME": "/",
    }
    assert load(file, host_name="h", environ=environ) == load(file, host_name="h")


@pytest.mark.parametrize("variable", BAD)
def test_a_wrong_variable_is_rejected_in_one_line(file: Path, variable: str) -> None:
    """The line names the variable, the mistake and a correct value."""
    text, why = BAD[variable]
    with pytest.raises(ConfigError) as refused:
        load(file, host_name="host", environ={variable: text})
    assert str(refused.value) == f"environment: {variable}: {why}"


def test_quotes_in_a_variable_cause_a_warning(file):
    (warning,) = load(file, host_name="host", environ={"DYNAMO_NODE_ZONE": '"z1"'}).doubts
    assert "DYNAMO_NODE_ZONE: '\"z1\"' has quotes, which become part of it; leave them" in warning


def test_a_setting_must_not_have_two_variables(file: Path) -> None:
    environ = {"DYNAMO_NAME": "a", "DYNAMO_NODE_NAME": "b"}
    with pytest.raises(ConfigError, match="DYNAMO_NODE_NAME: sets the same key as DYNAMO_NAME"):
        load(file, host_name="host", environ=environ)


def test_config_file_error_is_still_attributed_to_the_file(file: Path) -> None:
    file.write_text("listen: 5")
    with pytest.raises(ConfigError) as refused:
        load(file, host_name="host", environ={"DYNAMO_LISTEN_API": "127.0.0.1:1"})
    assert str(refused.value) == (
        f"{file}, line 1: listen: is 5; put keys under it: api, cluster, s3, admin"
    )
