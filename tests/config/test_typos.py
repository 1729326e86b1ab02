"""Mistakes that people type into a configuration. Each gets its line, its value and the remedy."""

import pytest

from dynamo.config import ConfigError, load
from dynamo.config.machine_check import check_twistd_paths
from dynamo.config.seed_inquiry import SeedProbeResult
from dynamo.features.disks import folders

LISTEN = "listen:\n  api: 127.0.0.1:8001\n  cluster: 127.0.0.1:7001\n"

MISTAKES = [
    ("node:\n\tname: n1", 5, "'\\tname: n1' has a tab; use spaces"),
    ("node:\nzone: z1", 5, "zone: is not a key; it belongs under node"),
    ("  access: keys", 4, "it is indented too far"),
    ("acess: keys", 4, "did you mean access?"),
    ("node.name: n1", 4, "write node: and indent the rest"),
    ("node:\n  name: n1\n zone: z", 6, "'zone: z' does not line up with the lines above"),
    ("node:\n  name:n1\n  zone: z", 5, "'name:n1' has no space after the colon"),
    ("node:\n  name = n1\n  zone: z", 5, "has an equals sign"),
    ("node:\n\u00a0\u00a0name: n1", 5, "has an invisible character"),
    ('node:\n  name: "n1\nlog:\n  level: info', 5, "has an unclosed quote"),
    ("node: {name: n1\nlog: {level: info}", 4, "may have an unclosed bracket"),
    ("node:\n  name: {{ host }}", 5, "has a placeholder"),
    ("listen:\n  s3: a:1", 4, "also in line 1; put all its keys under one"),
    ("node:\n  name: 010", 5, "node.name: 010 is not text; put it in quotes"),
    ("node:\n  zone: no", 5, "node.zone: no is not text; put it in quotes"),
    ("  s3: 9001", 4, "did you mean 127.0.0.1:9001?"),
    ("cluster:\n  seeds:\n  - a:7001\n  - b", 7, "did you mean b:7001?"),
    ("cluster:\n  seeds: [http://a:7001]", 5, "did you mean a:7001?"),
    ("limits:\n  request_timeout: 1M", 5, "'1M' may mean months"),
    ("limits: {connections: 10,000}", 4, "has a number with a comma"),
    ("limits:\n  connections: $COUNT", 5, "has an unexpanded variable"),
    ("  s3: $HOST:9001", 4, "has an unexpanded variable"),
    ('node:\n  data_dir: "${DATA}"', 5, "needs the variable DATA, which is not set"),
    ("replication:\n  n: ${N:-many}", 5, "replication.n (from N): 'many' is not a whole number"),
    (
        "events:\n  webhooks:\n    a:\n      url: http://a\n      timeout: 1kB",
        8,
        "not a duration",
    ),
    ("cluster:\n  name: x\n  secret:hunter2", 6, "this line has no space after the colon"),
    ("cluster: {secret:hunter2}", 4, "cluster.secret: is not read as a key"),
    ("cluster:\n  secret: *hunter2", 5, "put it in quotes"),
]

DOUBTS = [
    ("limits:\n  deleted_bucket_grace: 6m", 5, "may mean minutes or months"),
    ("events:\n  keep_seconds: '6m'", 5, "may mean minutes or months"),
    ("events:\n  keep_seconds: ${KEEP:-6m}", 5, "may mean minutes or months"),
    ("events:\n  keep_seconds: 1.000d", 5, "is ambiguous; write 1000d or 1d"),
    ("node:\n  name: “n1”", 5, "'“n1”' has curly quotes"),
    ("node:\n  zone: z1,", 5, "'z1,' ends with a comma"),
    ("node:\n  zone: z1\n    weight 2", 5, "continues on line 6"),
    ("limits:\n  connections: 10.000", 5, "10.000 is read as 10"),
    ("limits:\n  request_timeout: 010", 5, "010 is read as 8"),
    ("node:\n  zone: Ko\u0308ln", 5, "has a combining accent"),
    ("log:\n  audit: none", 5, "'none' is read as literal text"),
]
HARMFUL = [
    ("node:\n  data_dir: $DATA", 5, "has an unexpanded variable"),
    ("cluster:\n  secret: #hunter2", 5, "YAML reads no value"),
    ("cluster:\n  secret: “hunter2”", 5, "the value has curly quotes"),
]


def read(folder, text, encoding="utf-8"):
    (folder / "n.yaml").write_bytes(f"{LISTEN}{text}\n".encode(encoding))
    return load(folder / "n.yaml", host_name="host")


@pytest.mark.parametrize(("text", "line", "says"), [*MISTAKES, *HARMFUL])
def test_a_mistake_is_reported_with_its_line(tmp_path, text, line, says):
    with pytest.raises(ConfigError) as refusal:
        read(tmp_path, text)
    assert str(refusal.value).startswith(f"{tmp_path}/n.yaml, line {line}: ")
    assert says in str(refusal.value)
    assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize(("text", "line", "says"), DOUBTS)
def test_a_new_node_starts_with_a_questionable_value_and_warns(tmp_path, text, line, says):
    (warning,) = read(tmp_path, text).doubts
    assert f"line {line}: " in warning
    assert says in warning


@pytest.mark.parametrize(("text", "line", "says"), HARMFUL)
def test_a_replacement_node_takes_the_values_of_its_running_cluster(
    tmp_path, monkeypatch, text, line, says
):
    monkeypatch.setattr(
        "dynamo.config.yaml_file.probe_seeds", lambda *_: SeedProbeResult(is_running=True)
    )
    (warning,) = read(tmp_path, text).doubts
    assert says in warning
    assert "hunter2" not in warning


@pytest.mark.parametrize(("text", "line", "says"), [*DOUBTS, *HARMFUL])
def test_a_node_with_data_starts_as_before_and_warns(tmp_path, text, line, says):
    for folder in ("data/host", "data/“n1”", "$DATA"):
        (tmp_path / folder / "store").mkdir(parents=True)
    (warning,) = read(tmp_path, text).doubts
    assert f"line {line}: " in warning
    assert says in warning


def test_single_quotes_mark_a_value_as_intentional(tmp_path):
    assert read(tmp_path, "node:\n  zone: '“z1”'").node.zone == "“z1”"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows_is_read(tmp_path, encoding):
    assert read(tmp_path, "node:\r\n  zone: Köln\r", encoding).node.zone == "Köln"


@pytest.mark.parametrize("option", ["logfile", "pidfile", "rundir"])
def test_a_path_that_twistd_cannot_use_is_rejected(tmp_path, option):
    check_twistd_paths({"nodaemon": True, option: str(tmp_path if option == "rundir" else "-")})
    with pytest.raises(ConfigError, match=f"^twistd: --{option}: .*/missing/x "):
        check_twistd_paths({"nodaemon": True, option: str(tmp_path / "missing/x")})


def read_variables(folder, **environ):
    (folder / "n.yaml").write_text(f'{LISTEN}node: {{data_dir: data, zone: "${{ZONE:-z}}"}}')
    return load(folder / "n.yaml", host_name="host", environ=environ)


@pytest.mark.parametrize(
    "variable",
    [
        *("DYNAMO_NAME", "ZONE", "DYNAMO_NODE_DATA_DIR", "DYNAMO_NODE_DISKS", "DYNAMO_LOG_AUDIT"),
        *("DYNAMO_CLUSTER_NAME", "DYNAMO_CLUSTER_SECRET", "DYNAMO_BOOTSTRAP_BUCKETS"),
    ],
)
def test_a_new_node_refuses_a_comment_in_a_variable(tmp_path, variable):
    with pytest.raises(ConfigError, match=f"{variable}.* has a comment.* a line of its own"):
        read_variables(tmp_path, **{variable: "hunter2  # checked"})


@pytest.mark.parametrize("variable", ["DYNAMO_NAME", "ZONE", "DYNAMO_CLUSTER_NAME"])
@pytest.mark.parametrize("name", ["n1  ", " n1"])
def test_the_refusal_of_a_name_with_spaces_around_it_says_so(tmp_path, variable, name):
    with pytest.raises(ConfigError, match=f"{variable}.* begins or ends with white space; remove"):
        read_variables(tmp_path, **{variable: name})


def test_a_joining_node_takes_a_comment_only_in_a_shared_value(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "dynamo.config.yaml_file.probe_seeds", lambda *_: SeedProbeResult(is_running=True)
    )
    assert read_variables(tmp_path, DYNAMO_CLUSTER_NAME="c # x").cluster.name == "c # x"
    with pytest.raises(ConfigError, match="has a comment"):
        read_variables(tmp_path, DYNAMO_NAME="n1 # x")


@pytest.mark.parametrize("entry", ["store", folders.LIST])
def test_a_node_with_data_keeps_the_comment_in_its_name(tmp_path, entry):
    (tmp_path / "data" / entry).mkdir(parents=True)
    (tmp_path / "data/verbatim").touch()
    config = read_variables(tmp_path, DYNAMO_NAME="n1  # checked")
    assert config.node.name == "n1  # checked"
    (warning,) = config.doubts
    assert "has a comment" in warning
    assert "move it" not in warning
