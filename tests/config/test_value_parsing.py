"""Settings with units, quotes and variables, and files with a byte order mark."""

from operator import attrgetter
from pathlib import Path

import pytest

from dynamo.config import Address, Config, ConfigError, load
from dynamo.config.environment import variable_for_setting
from dynamo.config.secret_folder import SecretFolder
from dynamo.config.verbatim import record_verbatim
from dynamo.config.yaml_text import dump_yaml, parse_yaml

LISTEN = "listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}\n"
SEEDS = (Address("a", 7001), Address("::1", 7001))


def read(folder: Path, text: str, **environ: str) -> Config:
    (folder / "n.yaml").write_text(f"{LISTEN}{text}\n")
    return load(folder / "n.yaml", host_name="host", environ=environ)


def start(folder: Path, text: str, **environ: str) -> Config:
    """Leave in the data directory what the start of a node does."""
    config = read(folder, text, **environ)
    config.node.data_dir.mkdir(parents=True, exist_ok=True)
    record_verbatim(config.node.data_dir, config.verbatim)
    (config.node.data_dir / "store").mkdir(exist_ok=True)
    return config


@pytest.mark.parametrize(
    ("key", "text", "value"),
    [
        ("limits.max_object_bytes", "5 GiB", 5 << 30),
        ("limits.memory_bytes", "1gb", 10**9),
        ("limits.memory_bytes", "1.000GB", 10**9),
        ("limits.deleted_bucket_grace", "1.125d", 97_200),
        ("limits.settings_bytes", "5e7", 5 * 10**7),
        ("limits.request_timeout", "500ms", 0.5),
        ("limits.key_share", "80%", 0.8),
        ("limits.connections", "10,000", 10_000),
        ("repair.scrub_bytes_per_second", "10MB/s", 10**7),
        ("events.keep_seconds", "7d", 604_800),
        ("gossip.probe_interval", "2 s", 2.0),
        ("gossip.stream_probe", "Off", False),
        ("node.weight", "1,5", 1.5),
        ("node.processes", "2", 2),
        ("replication.w", "Quorum", "quorum"),
        ("log.level", "DEBUG", "debug"),
        ("cluster.seeds", "a:7001, [::1]:7001", SEEDS),
        ("advertise.names", "a.example b.example", ("a.example", "b.example")),
    ],
)
def test_value_is_parsed_identically_in_every_source(
    tmp_path: Path, key: str, text: str, value: object
) -> None:
    section, field = key.split(".")
    configs = [
        read(tmp_path, f"{section}:\n  {field}: {text}"),
        read(tmp_path, f"{section}:\n  {field}: '{text}'"),
        read(tmp_path, f"{section}: {{{field}: ${{GIVEN}}}}", GIVEN=text),
        read(tmp_path, f"{section}: {{{field}: ${{GIVEN:-{text}}}}}"),
        read(tmp_path, "", **{variable_for_setting(key): text}),
        read(tmp_path, "", **{variable_for_setting(key): f'"{text}"\r'}),
        read(tmp_path, "", GIVEN=text, **{variable_for_setting(key): "${GIVEN}"}),
    ]
    assert [attrgetter(key)(config) for config in configs] == [value] * len(configs)


def test_what_a_variable_holds_is_not_read_as_yaml(tmp_path: Path) -> None:
    config = read(tmp_path, "cluster: {secret: ${S}, name: c-${N}}", S="a: [b #c", N="007")
    assert (config.cluster.secrets, config.cluster.name) == (("a: [b #c",), "c-007")
    assert config.file_with_secrets is None


def test_a_variable_with_an_empty_default_leaves_its_setting_out(tmp_path: Path) -> None:
    text = "cluster: {seeds: [${A}, ${B:-}], partitions: ${P:-}}"
    cluster = read(tmp_path, text, A="a:7001,[::1]:7001").cluster
    assert (cluster.seeds, cluster.partitions) == (SEEDS, 1024)


def test_a_variable_of_the_file_may_have_any_name(tmp_path: Path) -> None:
    assert read(tmp_path, "node: {zone: ${DYNAMO_RACK}}", DYNAMO_RACK="r2").node.zone == "r2"


def test_variable_gets_the_suspicious_value_checks(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"secret \(from S\): the value has an invisible"):
        read(tmp_path, "cluster: {secret: ${S}}", S="secret\r")


def test_rewritten_config_preserves_variables_and_strings(tmp_path: Path) -> None:
    text = dump_yaml(parse_yaml("node: {name: '${A}', zone: ${A}}")[0])
    node = read(tmp_path, text, A="a").node
    assert (node.name, node.zone) == ("${A}", "a")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_is_no_part_of_a_secret(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "secret").write_text("the secret\r\n", encoding)
    for _ in range(2):
        config = start(tmp_path, "cluster: {secret_file: secret}")
        assert (config.cluster.secrets, config.doubts) == (("the secret",), ())


def test_a_new_node_replaces_its_variables_at_each_start(tmp_path: Path) -> None:
    for _ in range(2):
        config = start(tmp_path, "node: {name: ${N}}\ncluster: {secret: ${S}}", N="n7", S="s")
        assert (config.node.data_dir, config.cluster.secret) == (tmp_path / "data/n7", "s")


@pytest.mark.parametrize(
    ("text", "folder", "key", "value"),
    [
        ("cluster: {secret: ${V}}", "data/host", "cluster.secret", "${V}"),
        ("node: {name: ${V}}", "data/${V}", "node.name", "${V}"),
        ("node: {data_dir: ${V}}", "${V}", "node.data_dir.name", "${V}"),
        ("log: {audit: ${UNSET}}", "data/host", "log.audit.name", "${UNSET}"),
        ("cluster: {secret_file: marked}", "data/host", "cluster.secret", "\ufeffsecret"),
    ],
)
def test_node_from_an_older_release_keeps_its_effective_values(
    tmp_path: Path, text: str, folder: str, key: str, value: str
) -> None:
    (tmp_path / folder / "store").mkdir(parents=True)
    (tmp_path / "marked").write_text("secret", "utf-8-sig")
    for _ in range(2):
        config = start(tmp_path, text, V="other")
        assert attrgetter(key)(config) == value
        (warning,) = config.doubts
        assert f"{folder}/verbatim" in warning


def test_older_node_keeps_the_bom_in_its_stored_secret(tmp_path: Path) -> None:
    folder = SecretFolder(tmp_path / "data/host")
    folder.write("cluster", "\ufeffsecret\n")
    assert folder.read("cluster") == "secret"
    (folder.data_dir / "store").mkdir()
    start(tmp_path, "")
    assert folder.read("cluster") == "\ufeffsecret"


def test_older_node_expands_all_other_variables(tmp_path: Path) -> None:
    (tmp_path / "data/host/store").mkdir(parents=True)
    text = "node: {data_dir: ${D}}\nreplication: {n: ${N}}\n"
    assert start(tmp_path, text, D="data/host", N="5").replication.n == 5
    later = start(tmp_path, f"{text}cluster: {{secret: ${{S}}}}", D="data/host", N="5", S="s")
    assert (later.cluster.secret, later.doubts) == ("s", ())
