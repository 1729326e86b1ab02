"""Tests of the subcommands for new nodes: init, start and invite."""

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from dynamo.cli.setup import address, expand, start
from dynamo.config import Address, ConfigError, load, seed_inquiry
from dynamo.config.first_start import prepare_secrets, with_effective_secret
from dynamo.config.shared_settings import read_shared_settings
from tests.support.scripted_node import run_command

JOIN_ONLY = "--set cluster.join_only=true"
REBUILD = "--set repair.rebuild_after=1h"
SECRET = "wJalrXUtnFEMI7MDENGbPxRfiCYEXAMPLEKEY1234567"


@pytest.fixture(autouse=True)
def answers(monkeypatch: pytest.MonkeyPatch) -> dict[str, tuple[int, bytes]]:
    """Return the answers of nodes to a stranger, by path. No request leaves this process."""
    told: dict[str, tuple[int, bytes]] = {}
    monkeypatch.setattr(seed_inquiry, "_http_get", lambda _, path: told.get(path, (None, b"")))
    monkeypatch.setattr(seed_inquiry, "_fetch_certificate", lambda *_: b"")
    monkeypatch.setattr(expand, "_other_members", lambda *_: [])
    return told


def init(*args: str) -> str:
    """Configure a node without starting it. Return what went wrong."""
    result = run_command("init", "--no-start", "--address", "192.0.2.1", *args)
    return "" if result.exit_code == 0 else result.stderr


def test_the_first_node_is_configured_for_other_machines() -> None:
    assert init("--name", "n1", "--set", "node.zone=rack 2", "--set", "replication.n=2") == ""
    config = load("node.yaml", host_name="host")
    assert (config.node.name, config.node.zone, config.replication.n) == ("n1", "rack 2", 2)
    assert config.listen.api == Address("0.0.0.0", 8001)
    assert config.advertise.cluster == Address("192.0.2.1", 7001)
    assert config.cluster.seeds == ()


@pytest.mark.parametrize(
    ("settings", "advertised"),
    [
        ("listen.api=0.0.0.0:8005 listen.cluster=0.0.0.0:7005", [8005, 7005, 9001]),
        ("listen.s3=10.0.0.1:9005", [8001, 7001, 9005]),
        ("advertise.api=192.0.2.1:443 listen.api=[::]:8005 listen.s3=null", [443, 7001, None]),
    ],
)
def test_a_node_advertises_the_ports_that_it_listens_on(settings, advertised) -> None:
    assert init(*(f"--set={each}" for each in settings.split())) == ""
    found = load("node.yaml", host_name="host").advertise
    assert [found.api, found.cluster, found.s3] == [
        p and Address("192.0.2.1", p) for p in advertised
    ]


@pytest.mark.parametrize(
    ("options", "seed_status", "access"),
    [
        ("", None, "local"),
        ("--set=listen.api=192.0.2.1:8001", None, None),
        ("--join=127.0.0.1:7002", 200, "local"),
        ("--join=127.0.0.1:7002", 403, None),
        ("--join=127.0.0.1:7002", None, None),
    ],
)
def test_a_node_on_loopback_needs_no_keys_unless_its_cluster_may(
    answers, options, seed_status, access
):
    if seed_status:
        answers["/peer/hello"] = 200, b'{"cluster_name": "ours", "api": "127.0.0.1:8002"}'
        answers["/v1/cluster"] = seed_status, b""
    assert init("--name=n1", "--address=127.0.0.1", *options.split()) == ""
    assert load("node.yaml", host_name="host").access == access


def test_a_bound_interface_is_advertised_instead_of_a_detected_one(monkeypatch) -> None:
    monkeypatch.setattr("dynamo.cli.setup.init.choose_address", lambda _: "192.0.2.1")
    assert run_command("init", "--no-start", "--set=listen.cluster=10.0.0.1:7005").exit_code == 0
    found = load("node.yaml", host_name="host").advertise
    assert (str(found.api), str(found.cluster)) == ("192.0.2.1:8001", "10.0.0.1:7005")


def test_a_setting_may_be_in_no_section_or_in_an_inner_one() -> None:
    """It may also come from the environment."""
    assert init("--set", "access=open", "--set", "cluster.tls.ca=ca.pem") == ""
    config = load("node.yaml", host_name="host")
    assert (config.access, config.cluster.tls.ca) == ("open", Path("ca.pem").absolute())
    environ = {"DYNAMO_CLUSTER_TLS_CA": "/other.pem"}
    files = load("node.yaml", host_name="host", environ=environ).cluster.tls
    assert files.ca == Path("/other.pem")


def test_machine_without_a_network_gets_a_local_only_node() -> None:
    result = run_command("init", "--no-start", "--address", "127.0.0.1")
    assert result.exit_code == 0
    config = load("node.yaml", host_name="host")
    assert (config.is_exposed, config.listen.cluster.is_loopback) == (False, True)


def test_a_node_that_joins_keeps_the_secret_in_its_data(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is not in the configuration, which others may read."""
    result = run_command("init", "--address", "192.0.2.1", "--join", "192.0.2.2:7001")
    assert result.stderr.startswith("To join, a node needs the secret of the cluster.")
    monkeypatch.setenv("DYNAMO_CLUSTER_SECRET", SECRET)
    assert init("--join", "192.0.2.2:7001", "--name", "n2") == ""
    assert SECRET not in Path("node.yaml").read_text()
    monkeypatch.delenv("DYNAMO_CLUSTER_SECRET")
    invited = shlex.split(run_command("invite").stdout)
    assert invited == [
        f"DYNAMO_CLUSTER_SECRET={SECRET}",
        *("dynamo", "init", "--join", "192.0.2.1:7001", *JOIN_ONLY.split()),
    ]
    assert not load("node.yaml", host_name="host").cluster.join_only, "it may be a joint start"


def test_an_invited_node_gets_all_shared_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("first.yaml").write_text(
        f"""
        node: {{name: n1, zone: rack1, compress: true}}
        listen: {{api: 192.0.2.2:8001, cluster: 192.0.2.2:7001, admin: 127.0.0.1:8101}}
        access: keys
        advertise: {{names: [store.example.com]}}
        http: {{trusted_proxies: [192.0.2.5, "2001:db8::/64"]}}
        tls: {{required: false}}
        cluster:
          name: "007"
          secret: {SECRET}
          admin_token: '[it''s ${{NO}} variable]'
          metrics_token: "1234567890123456"
        replication: {{n: 5, r: 2, quorum: strict}}
        gossip: {{probe_interval: 2}}
        limits: {{shutdown_delay: 3, max_object_bytes: 1GB, connections: 7}}
        events: {{webhooks: {{a.b: {{url: "http://192.0.2.7/?a=b", token: t, timeout: 5}}}}}}
        """
    )
    variable, _, _, *options = shlex.split(run_command("invite", "--conf", "first.yaml").stdout)
    monkeypatch.setenv(*variable.split("="))
    assert init(*options, "--name", "n2") == ""
    first = load("first.yaml", host_name="host")
    second = with_effective_secret(load("node.yaml", host_name="host"))
    assert read_shared_settings(second) == read_shared_settings(first)
    assert second.cluster.join_only
    assert second.advertise.names == ("store.example.com",)
    assert (second.node.zone, second.limits.connections) == ("z1", 10_000)
    assert Path("node.yaml").stat().st_mode & 0o777 == 0o600


def test_invite_writes_durations_with_units_and_names_token_files(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("DYNAMO_CLUSTER_SECRET", SECRET)
    token_file = Path("token").absolute()
    token_file.write_text("1234567890123456")
    durations = ("limits.shutdown_delay=0.5", "limits.idle_timeout=90s", "repair.interval=2d")
    settings = (*durations, f"cluster.metrics_token_file={token_file}")
    assert init(*(f"--set={setting}" for setting in settings)) == ""
    result = run_command("invite")
    assert set(durations) <= set(shlex.split(result.stdout))
    assert f"with cluster.metrics_token_file={token_file}" in result.stderr


def test_invite_names_what_its_command_cannot_contain(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DYNAMO_CLUSTER_SECRET", SECRET)
    settings = ("tls.cert=cert.pem", "tls.key=key.pem", "listen.admin=192.0.2.1:8101")
    assert init(*(f"--set={setting}" for setting in settings)) == ""
    monkeypatch.setenv("DYNAMO_ADMIN_TOKEN", "the login of this shell")
    result = run_command("invite")
    assert result.stdout.endswith(f"{JOIN_ONLY} --set listen.admin=127.0.0.1:8101 {REBUILD}\n")
    for words in ("--set tls.cert=FILE --set tls.key=FILE", "listen.admin", "cluster.admin_token"):
        assert words in result.stderr


def test_a_secret_is_only_asked_for_if_other_machines_take_part() -> None:
    assert init("--address", "127.0.0.2", "--join", "127.0.0.1:7001") == ""


def test_the_first_node_takes_the_secret_that_it_is_given(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DYNAMO_CLUSTER_SECRET", SECRET)
    assert init() == ""
    monkeypatch.delenv("DYNAMO_CLUSTER_SECRET")
    assert SECRET in run_command("invite").stdout


def test_the_configuration_can_be_in_a_new_directory() -> None:
    assert init("--name", "n1", "--conf", "etc/dynamo/node.yaml") == ""
    assert load("etc/dynamo/node.yaml", host_name="host").node.name == "n1"


def started(monkeypatch: pytest.MonkeyPatch, *args: str) -> list[str]:
    """Run the command. Return the arguments of the twistd that would take its place."""
    found: list[str] = []

    def replace(program: str, words: list[str]) -> None:
        assert Path(program).name == "twistd"
        found.extend(words[1:])
        raise SystemExit

    monkeypatch.setattr(os, "execv", replace)
    run_command(*args)
    return found


def test_the_command_that_init_prints_starts_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """So does `dynamo start` alone, in any folder."""
    monkeypatch.setenv("PATH", "/nowhere")
    told = run_command("init", "--no-start", "--address", "127.0.0.1", "--conf", "a b.yaml").stderr
    program, *args = shlex.split(told.splitlines()[-1])
    assert os.access(program, os.X_OK)
    wanted = ["-n", "--pidfile=", "dynamo", "--conf", os.path.abspath("a b.yaml")]
    monkeypatch.chdir("/")
    assert started(monkeypatch, *args) == started(monkeypatch, "start") == wanted


def test_a_node_without_a_file_starts_from_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "`dynamo init` starts one" in run_command("start").stderr
    monkeypatch.setenv("DYNAMO_LISTEN_API", "127.0.0.1:8001")
    assert started(monkeypatch, "start") == ["-n", "--pidfile=", "dynamo"]


def test_the_node_of_a_service_is_left_to_systemd(monkeypatch: pytest.MonkeyPatch) -> None:
    assert init() == ""
    Path("unit").write_text(run_command("unit", "--conf", "node.yaml").stdout)
    monkeypatch.setattr(start, "UNIT_FILE", "unit")
    assert "systemctl start dynamo" in run_command("start").stderr
    assert started(monkeypatch, "start", "--conf", "node.yaml")


def test_a_variable_stays_in_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RACK", "r1")
    assert init("--set", "node.zone=${RACK}", "--set", "limits.memory_bytes=1 GiB") == ""
    config = load("node.yaml", host_name="host", environ={"RACK": "r2"})
    assert (config.node.zone, config.limits.memory_bytes) == ("r2", 1 << 30)


def test_a_configuration_is_never_replaced() -> None:
    assert init() == ""
    assert "node.yaml already exists. This command starts its node:" in init("--name", "other")


@pytest.mark.parametrize(
    ("args", "why"),
    [
        (("--set", "zone=z"), "is not a setting. Write it like node.zone=rack2"),
        (("--set", "node.zone="), "node.zone"),
        (("--set", "node.name.first=a"), "name has no keys"),
        (("--set", "node.data_dir=/dev/null/data"), "is not a directory"),
        (("--set", "node.colour=red"), "node.colour: is not a key"),
    ],
)
def test_a_wrong_setting_writes_nothing(args: tuple[str, ...], why: str) -> None:
    assert why in init(*args)
    assert not Path("node.yaml").exists()


def name_in(conf: str = "node.yaml") -> str:
    return load(conf, host_name="host").cluster.name


def test_generated_cluster_name_appears_in_the_invitation(monkeypatch) -> None:
    """`invite` finds the configuration from any folder."""
    assert init() == ""
    name = name_in()
    assert re.fullmatch(r"[a-z]+-[a-z]+", name)
    monkeypatch.chdir("/")
    assert run_command("invite").stdout.endswith(f" --set cluster.name={name} {REBUILD}\n")


@pytest.mark.parametrize(
    ("args", "seconds"),
    [
        ((), 3600),
        (("--set=repair.rebuild_after=null",), None),
        (("--set=repair.rebuild_after=10min",), 600),
        (("--join=127.0.0.1:1", "--address=127.0.0.1"), None),
    ],
)
def test_only_a_new_cluster_gets_automatic_rebuilds(args, seconds) -> None:
    assert init(*args) == ""
    assert load("node.yaml", host_name="host").repair.rebuild_after == seconds


@pytest.mark.parametrize("args", [("--cluster", "007"), ("--set", "cluster.name=007")])
def test_the_user_can_name_the_cluster(args: tuple[str, ...]) -> None:
    assert (init(*args), name_in()) == ("", "007")


def test_an_empty_disk_for_the_store_begins_a_new_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("data/n1/store").mkdir(parents=True)
    monkeypatch.setattr(Path, "is_mount", lambda path: path.name == "store")
    assert init("--name", "n1") == ""
    config = prepare_secrets(load("node.yaml", host_name="host"), os.urandom).config
    assert config.cluster.name != "demo"
    assert config.repair.rebuild_after == 3600


def test_a_node_with_data_keeps_the_name_of_its_cluster() -> None:
    assert init("--name", "new") == ""
    for name in ("new", "old"):
        Path(f"data/{name}/store").mkdir(parents=True)
        assert init("--name", name, "--conf", f"{name}.yaml") == ""
    assert (name_in("new.yaml"), name_in("old.yaml")) == (name_in(), "demo")


def test_nodes_that_are_configured_before_any_runs_agree_on_the_name(monkeypatch) -> None:
    local = ("--address", "127.0.0.1")
    assert init(*local, "--name", "a", "--conf", "a.yaml") == ""
    assert init("--address", "127.0.0.2", "--join", "127.0.0.1:7001", "--conf", "b.yaml") == ""
    assert name_in("a.yaml") == name_in("b.yaml") != "demo"
    monkeypatch.setenv("DYNAMO_CLUSTER_SECRET", SECRET)
    assert init("--name", "c", "--conf", "c.yaml") == ""
    assert init("--name", "d", "--conf", "d.yaml", "--join", "192.0.2.2:7001") == ""
    assert name_in("c.yaml") == name_in("d.yaml")


@pytest.mark.parametrize(
    ("found", "taken"),
    [([], "127.0.0.1"), (["10.0.0.7"], "10.0.0.7"), (["10.0.0.7", "10.1.0.7"], "10.0.0.7")],
)
def test_a_machine_without_a_route_says_which_address_it_takes(found, taken, monkeypatch) -> None:
    monkeypatch.setattr(address, "_source_address", lambda _: "")
    monkeypatch.setattr(address, "_interface_addresses", lambda: found)
    said = run_command("init", "--no-start").stderr
    assert all(each in said for each in (*found, taken))
    assert load("node.yaml", host_name="host").advertise.api.host == taken


OLD = """\
# A comment.
node: {name: n1}
listen: {api: 127.0.0.1:8005, cluster: 127.0.0.1:7005, admin: 127.0.0.1:8105}
cluster: {seeds: [127.0.0.1:7005], secret: %s}
gossip: {profile: local}
"""


@pytest.mark.parametrize("secret", ["null", "[null]", SECRET, f"[null, {SECRET}]"])
def test_expand_keeps_names_ports_a_secret_and_the_former_file(secret: str) -> None:
    Path("node.yaml").write_text(OLD % secret)
    Path("node.yaml").chmod(0o640)
    result = run_command("expand", "--address", "192.0.2.1")
    assert (result.exit_code, "n1 is not running" in result.stderr) == (0, True)
    config = with_effective_secret(load("node.yaml", host_name="host"))
    assert (config.cluster.name, config.access, config.gossip.profile) == ("demo", "keys", "lan")
    assert config.cluster.seeds == (config.advertise.cluster,) == (Address("192.0.2.1", 7005),)
    assert (str(config.listen.api), str(config.listen.admin)) == ("0.0.0.0:8005", "127.0.0.1:8105")
    assert not config.cluster.accepts_open
    assert (config.cluster.secret == SECRET) == (SECRET in secret)
    assert result.stdout == run_command("invite").stdout
    assert Path("node.yaml.1").read_text() == OLD % secret
    assert Path("node.yaml").stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize(
    ("secret", "host", "why"),
    [
        ("null", "127.0.0.1", "cannot reach 127.0.0.1"),
        ("null", "a b", "advertise.api"),
        ("password", "192.0.2.1", "could guess the secret"),
    ],
)
def test_a_rejected_expand_changes_nothing(secret: str, host: str, why: str) -> None:
    Path("node.yaml").write_text(OLD % secret)
    assert why in run_command("expand", "--address", host).stderr
    assert [path.name for path in Path().iterdir()] == ["node.yaml"]
    assert Path("node.yaml").read_text() == OLD % secret


def test_only_a_node_that_others_can_reach_invites_them() -> None:
    assert "--conf" in run_command("invite").stderr
    run_command("init", "--no-start", "--address", "127.0.0.1")
    assert "Other machines cannot reach 127.0.0.1:7001" in run_command("invite").stderr


def test_a_cluster_without_a_secret_is_joined_only_with_that_setting(answers) -> None:
    answers["/peer/hello"] = 200, b'{"cluster_name": "demo", "api": "192.0.2.2:8001"}'
    assert "needs the secret" in init("--join", "192.0.2.2:7001")
    assert init("--join", "192.0.2.2:7001", "--set", "cluster.secret=[null]") == ""
    result = run_command("invite")
    assert result.stdout.endswith(f"{JOIN_ONLY} --set 'cluster.secret=[null]'\n")
    assert "This cluster has no secret" in result.stderr
    Path("node.yaml").write_text("listen: {api: 192.0.2.1:8001, cluster: 192.0.2.1:7001}")
    assert "with its DYNAMO_ variables" in run_command("invite").stderr


def test_a_former_secret_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without it, nobody could read the files that are encrypted."""
    for conf, secret in (("a.yaml", SECRET), ("b.yaml", SECRET[::-1])):
        monkeypatch.setenv("DYNAMO_CLUSTER_SECRET", secret)
        assert init("--name", "n1", "--conf", conf) == ""
    assert Path("data/n1/secrets/cluster.1").read_text() == f"{SECRET}\n"


def test_names_stay_as_typed_and_a_file_with_a_secret_is_private() -> None:
    assert init("--set", "node.zone=007", "--set", f"cluster.secret={SECRET}") == ""
    assert load("node.yaml", host_name="host").node.zone == "007"
    assert Path("node.yaml").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("name_source", ["generated", "option", "variable"])
def test_the_first_node_founds_no_second_cluster_on_a_new_disk(name_source, monkeypatch) -> None:
    def prepare():
        return prepare_secrets(load("node.yaml", host_name="host"), os.urandom)

    if name_source == "variable":
        monkeypatch.setenv("DYNAMO_CLUSTER_NAME", "mine")
    assert init(*(["--cluster", "mine"] if name_source == "option" else [])) == ""
    shutil.rmtree(prepare().config.node.data_dir)
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"would create a second cluster.*To start over"):
            prepare()
    Path("node.yaml").rename("former.yaml")
    assert init() == ""
    assert prepare().starts_cluster


@pytest.mark.parametrize("options", [[], ["--cluster", "mine"]])
def test_a_node_on_loopback_founds_no_second_cluster_either(options) -> None:
    def prepare(**environ):
        return prepare_secrets(load("node.yaml", host_name="host", environ=environ), os.urandom)

    command = ["init", "--no-start", "--address", "127.0.0.1", "--name", "n1", *options]
    assert run_command(*command).exit_code == 0
    shutil.rmtree(prepare().config.node.data_dir)
    with pytest.raises(ConfigError, match=r"second cluster.*add another node to cluster.seeds"):
        prepare()
    assert not prepare(DYNAMO_CLUSTER_SEEDS="127.0.0.1:7002").starts_cluster


def test_an_unused_file_of_release_0_7_starts_with_the_advised_command(monkeypatch) -> None:
    monkeypatch.setenv("DYNAMO_CLUSTER_NAME", "mine")
    assert init() == ""
    config = load("node.yaml", host_name="host")
    shutil.rmtree(config.node.data_dir)  # That release has not created it.
    with pytest.raises(ConfigError, match="If this node has never run") as refusal:
        prepare_secrets(config, os.urandom)
    subprocess.run(["sh", "-c", str(refusal.value).split("`")[1]], check=True)
    assert prepare_secrets(config, os.urandom).starts_cluster


def test_a_store_under_another_name_is_named(monkeypatch) -> None:
    Path("data/oldbox/store").mkdir(parents=True)
    monkeypatch.setattr("socket.gethostname", lambda: "newbox")
    result = run_command("init", "--no-start", "--address", "127.0.0.1")
    assert (result.exit_code, "data/oldbox" in result.stderr) == (0, True)
    Path("node.yaml").unlink()
    result = run_command("init", "--no-start", "--address", "127.0.0.1", "--name", "oldbox")
    assert (result.exit_code, "Warning" in result.stderr) == (0, False)
