"""Tests of the subcommands that change something: bucket, rm and ring."""

import json
import re
from typing import Any

import click
import pytest
import yaml

from dynamo.cli.root import root
from dynamo.config import build
from dynamo.config.shared_settings import read_shared_settings
from tests.support.s3 import S3Cluster
from tests.support.scripted_node import FakeTime, Reply, ScriptedNode, member, problem, run_command

PLAN = {
    "moves": [{"from": "n1", "to": "n4"}, {"from": "n2", "to": "n4"}],
    "bytes": 5_400_000_000,
    "seconds": 161.0,
    "lowest_copies": 3,
    "why_not": None,
    "fits": True,
    "fragments_fit": True,
}


def sent(store: ScriptedNode, method: str) -> list[Any]:
    return [json.loads(seen.body) for seen in store.requests(method)]


def test_a_new_bucket_gets_only_the_given_properties(store: ScriptedNode) -> None:
    args = ("bucket", "make", "new/", "--n", "2", "--r", "quorum")
    assert run_command(*args, url=store.url).exit_code == 0
    assert sent(store, "PUT") == [{"n": 2, "r": "quorum"}]


@pytest.mark.parametrize(
    ("words", "close"),
    [("stauts", "status"), ("mb photos", "bucket make"), ("put a photos/", "cp"), ("x", "--help")],
)
def test_unknown_subcommand_suggests_the_closest_match(words: str, close: str) -> None:
    result = run_command(*words.split())
    assert result.exit_code == 2
    assert f"`dynamo {close}`" in result.stderr


def test_ls_and_list_and_rm_and_remove_work_in_every_group() -> None:
    synonyms = {"ls": "list", "list": "ls", "rm": "remove", "remove": "rm"}
    groups: list[tuple[str, click.Group]] = [("", root)]
    for words, group in groups:
        for name in group.list_commands(context := click.Context(group)):
            if isinstance(command := group.get_command(context, name), click.Group):
                groups.append((f"{words} {name}", command))
            if name in synonyms:
                assert group.get_command(context, synonyms[name]) is command, words
                assert run_command(*words.split(), synonyms[name], "--help").exit_code == 0
    assert " disk" in dict(groups)


def test_bucket_make_does_not_reset_an_existing_bucket(store: ScriptedNode) -> None:
    result = run_command("bucket", "make", "photos", url=store.url)
    assert (result.exit_code, store.requests("PUT")) == (1, [])


def test_set_keeps_the_other_properties(store: ScriptedNode) -> None:
    assert run_command("bucket", "set", "photos", "--r", "2", url=store.url).exit_code == 0
    assert run_command("bucket", "set", "photos", "--w", "1", url=store.url).exit_code == 0
    assert sent(store, "PATCH")[-1] == {"w": 1}
    bucket = json.loads(run_command("bucket", "show", "photos", "--json", url=store.url).stdout)
    assert (bucket["r"], bucket["w"]) == (2, 1)
    assert run_command("bucket", "set", "photos", url=store.url).exit_code == 2
    assert run_command("bucket", "set", "nix", "--w", "1", url=store.url).exit_code == 3


def test_bucket_set_can_unset_properties(store: ScriptedNode) -> None:
    """The node gives a property without a value the cluster's default."""
    now = {"n": 5, "r": 2, "w": "quorum", "quorum": "strict", "max_bytes": 7, "conflicts": "latest"}
    store.prepare("GET /v1/buckets/photos", Reply(200, now))
    store.prepare("PATCH /v1/buckets/photos", Reply(200, {}))
    usual = [word for name in ("--n", "--r", "--w", "--quorum") for word in (name, "default")]
    args = ("bucket", "set", "photos", *usual, "--max", "none")
    assert run_command(*args, url=store.url).exit_code == 0
    assert sent(store, "PATCH") == [dict.fromkeys(now.keys() - {"conflicts"})]


@pytest.mark.parametrize("args", [["--n", "0"], ["--w", "some"], ["--conflicts", "none"]])
def test_wrong_properties_are_not_sent(store: ScriptedNode, args: list[str]) -> None:
    assert run_command("bucket", "set", "photos", *args, url=store.url).exit_code == 2
    assert store.seen == []


def test_buckets_show_their_size_if_the_node_knows_it(store: ScriptedNode) -> None:
    old = {"name": "old", "created": "2027-01-15T07:00:00Z", "n": None, "conflicts": "latest"}
    new = {**old, "name": "new", "objects": 25, "bytes": 3_400_000, "exact": False}
    store.prepare("GET /v1/buckets", Reply(200, {"buckets": [old, new]}))
    assert run_command("bucket", "ls", url=store.url).stdout == (
        "BUCKET  FILES     SIZE  REPLICAS  CONFLICTS  CREATED\n"
        "old/        –        –  default   latest     today 07:00\n"
        "new/      ~25  ~3.4 MB  default   latest     today 07:00\n"
        "~ approximate: a node is down or still counting, or the bucket has many versions\n"
    )


@pytest.mark.parametrize("args", [["bucket", "rm", "photos"], ["rm", "-r", "photos/dir"]])
def test_confirmation_without_a_terminal_requires_the_yes_flag(
    store: ScriptedNode, args: list[str]
) -> None:
    store.fill({"dir/a": b"1"})
    result = run_command(*args, url=store.url)
    assert result.exit_code == 2
    assert "add --yes" in result.stderr
    assert store.requests("DELETE") == []
    assert run_command(*args, "--yes", url=store.url).exit_code == 0
    assert len(store.requests("DELETE")) == 1


def test_bucket_delete_succeeds_if_an_earlier_attempt_deleted_it(store: ScriptedNode) -> None:
    store.prepare(
        "DELETE /v1/buckets/photos",
        Reply(200, b"....", breaks_after=1),
        problem(404, "no_such_bucket", "No."),
    )
    assert run_command("bucket", "rm", "photos", "--yes", url=store.url).exit_code == 0


@pytest.mark.parametrize(
    ("method", "args"),
    [
        ("DELETE", ["bucket", "rm", "photos", "--yes"]),
        ("PUT", ["bucket", "make", "new"]),
        ("PATCH", ["bucket", "set", "photos", "--n", "3"]),
    ],
)
def test_all_attempts_share_one_idempotency_key(
    store: ScriptedNode, method: str, args: list[str]
) -> None:
    """So the second one does not delete a bucket that somebody has made since the first one."""
    lost = Reply(200, b"....", breaks_after=1)
    store.prepare(f"{method} /v1/buckets/{args[2]}", lost, Reply(200, {}))
    run_command(*args, url=store.url)
    keys = [seen.headers["idempotency-key"] for seen in store.requests(method)]
    assert len(keys) == 2
    assert keys[0] == keys[1]


@pytest.mark.long
def test_rm_deletes_files_and_folders(store: ScriptedNode) -> None:
    files = {"a": b"", "dir": b"", "dir/b": b"", "dir/c/d": b"", "dir-e": b"", "f": b""}
    store.fill(dict(files))
    assert run_command("rm", "photos/a", "photos/f", url=store.url).exit_code == 0
    result = run_command("rm", "-r", "photos/dir/", "--yes", url=store.url)
    assert (result.exit_code, result.stderr) == (0, "Deleted: 2 files.\n")
    assert sorted(store.files()) == ["dir", "dir-e"]


@pytest.mark.parametrize(
    ("args", "status"),
    [
        (["photos/nix"], 3),
        (["photos/a", "photos/dir"], 2),
        (["photos/dir/"], 2),
        (["photos/dir"], 2),
        (["photos/"], 2),
        (["-ry", "photos/nix"], 3),
    ],
)
def test_rm_deletes_nothing_if_a_name_is_wrong(
    store: ScriptedNode, args: list[str], status: int
) -> None:
    store.fill({"a": b"", "dir/b": b""})
    assert run_command("rm", *args, url=store.url).exit_code == status
    assert store.requests("DELETE") == []


def test_a_repeated_rm_reports_a_deleted_file_and_deletes_the_others(store: ScriptedNode) -> None:
    store.fill({"b": b"", "c": b""})
    result = run_command("rm", "photos/a", "photos/b", url=store.url)
    assert (result.exit_code, sorted(store.files())) == (3, ["c"])
    assert "photos/a" in result.stderr


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (["--join", "n4", "--zone", "z4"], "n4 receives 5.4 GB from 2 nodes in about 3 min."),
        (["--leave", "n3"], "n4 takes over 5.4 GB in about 3 min."),
        (["--weight", "n3:2"], "5.4 GB will move in about 3 min."),
    ],
)
def test_a_plan_is_one_line(store: ScriptedNode, args: list[str], text: str) -> None:
    store.prepare("GET /v1/ring/plan", Reply(200, PLAN))
    result = run_command("ring", "plan", *args, url=store.url)
    assert result.stdout == (
        f"{text} Files never have fewer than 3 replicas. Clients are not affected.\n"
    )


def test_a_plan_names_the_node_with_the_only_complete_replicas(store: ScriptedNode) -> None:
    store.prepare("GET /v1/ring/plan", Reply(200, {**PLAN, "lowest_copies": 0}))
    result = run_command("ring", "plan", "--remove", "n3", url=store.url)
    assert result.stdout.endswith(
        " Some files have no complete replica on the nodes that are up now. Data stored only on "
        "n3 will be lost.\n"
    )


def test_leave_asks_the_node_itself_and_follows_the_change(store: ScriptedNode) -> None:
    store.members.append(member("n3", api=store.members[0]["api"]))
    change = {"joining": [], "leaving": ["n3"], "partitions_left": 12, "seconds_left": None}
    known = {**store.cluster, "members": store.members}
    going = Reply(200, {**known, "change": change})
    drain = {"partitions_left": 0, "records_verified": 5, "records_left": 7}
    verifying = Reply(200, {**known, "change": {**change, **drain}})
    store.prepare("GET /v1/cluster", Reply(200, known), going, verifying, Reply(200, known))
    store.prepare("GET /v1/ring/plan", Reply(200, PLAN))
    store.prepare("POST /v1/cluster/leave", Reply(202, {}))
    time = FakeTime()
    result = run_command("ring", "leave", "n3", "--yes", url=store.url, time=time)
    assert (result.exit_code, len(time.slept)) == (0, 2), result.stderr
    assert result.stderr.endswith("n3 has left the ring.\n")
    assert sent(store, "POST") == [{}]


def test_change_that_would_be_rejected_is_not_submitted(store: ScriptedNode) -> None:
    store.members.append(member("n3", liveness="dead"))
    why = 'Without n3 there are 2 members: add a node, or send {"force": true}.'
    store.prepare("GET /v1/ring/plan", Reply(200, {**PLAN, "why_not": why}))
    store.prepare("POST /v1/cluster/remove", Reply(202, {}))
    result = run_command("ring", "remove", "n3", "--yes", url=store.url)
    assert result.exit_code == 1
    assert "use --force" in result.stderr
    assert store.requests("POST") == []
    assert run_command("ring", "remove", "n3", "-y", "--force", url=store.url).exit_code == 0
    assert sent(store, "POST") == [{"name": "n3", "force": True}]


def test_a_change_that_lacks_votes_is_not_retried(store: ScriptedNode) -> None:
    store.members += [member("n2", api=store.members[0]["api"]), member("n3", liveness="dead")]
    store.prepare("GET /v1/ring/plan", Reply(200, PLAN))
    headers = {"X-Dynamo-Outcome": "rejected", "Retry-After": "1"}
    store.prepare("POST /v1/cluster/remove", problem(503, "too_few_votes", "Start n4.", **headers))
    result = run_command("ring", "remove", "n3", "--yes", url=store.url)
    assert (result.exit_code, len(store.requests("POST"))) == (75, 1)
    assert result.stderr.endswith("\nStart n4.\n")


def test_unknown_node_is_not_found(store: ScriptedNode) -> None:
    for verb in ("leave", "remove", "replace", "cancel"):
        result = run_command("ring", verb, "n9", url=store.url)
        assert (result.exit_code, "The members are n1." in result.stderr) == (3, True)


def test_replace_does_not_call_a_node_up_that_has_never_answered(store: ScriptedNode) -> None:
    store.members.append(member("n3", last_heard=None))
    result = run_command("ring", "replace", "n3", url=store.url)
    assert (result.exit_code, "n3 has not answered n1" in result.stderr) == (1, True)


def test_replace_prints_the_configuration_of_the_new_node(store: ScriptedNode) -> None:
    addresses = {"api": "192.0.2.3:8001", "s3": "192.0.2.3:9001"}
    store.members.append(member("n3", liveness="dead", zone="z3", **addresses))
    result = run_command("ring", "replace", "n3", url=store.url)
    assert result.exit_code == 0
    assert "\n    --name n3 --set node.zone=z3\n" in result.stdout
    assert '\n    node: {name: "n3", zone: "z3", weight: 1.0}\n' in result.stdout
    assert 'cluster: "ADDRESS:2", s3: "ADDRESS:9001"}' in result.stdout
    assert 'seeds: ["127.0.0.1:2"]}' in result.stdout
    assert run_command("ring", "replace", "n1", url=store.url).exit_code == 1


def test_replace_sets_join_only(store: ScriptedNode) -> None:
    store.members.append(member("n3", liveness="dead"))
    output = run_command("ring", "replace", "n3", url=store.url).stdout
    assert "join_only: true" in output


def test_replace_prints_the_shared_settings_and_names_the_secrets(store: ScriptedNode) -> None:
    store.real = S3Cluster(
        1,
        advertise={"names": ["store.example.com"]},
        cluster={"secret": "known to all members", "metrics_token": "the token of the scraper"},
        replication={"w": 1},
        tls={"required": False},
    )
    store.members.append(member("n3", liveness="dead"))
    output = run_command("ring", "replace", "n3", url=store.url).stdout
    lines = re.findall(r"^    (\w+: .*)", output.replace("ADDRESS", "127.0.0.1"), re.MULTILINE)
    expected = read_shared_settings(store.real.cluster.nodes["n1"].config)
    expected |= {"cluster.secret": None, "cluster.metrics_token": None}
    assert read_shared_settings(build(yaml.safe_load("\n".join(lines)))) == expected
    assert "Add cluster.secret and cluster.metrics_token," in output
    assert not re.search("known to all|scraper", output)


def test_cancel_lets_a_node_stay(store: ScriptedNode) -> None:
    store.prepare("POST /v1/cluster/leave", Reply(202, {}))
    assert run_command("ring", "cancel", "n1", url=store.url).stderr == "n1 stays in the ring.\n"
    assert sent(store, "POST") == [{"cancel": True}]


def test_an_empty_bucket_has_nothing_to_delete(store: ScriptedNode) -> None:
    """That is no error, because a script may delete the files twice. There is no question."""
    store.fill({}, "empty")
    result = run_command("rm", "-r", "empty", url=store.url)
    assert (result.exit_code, result.stderr) == (0, "Deleted: 0 files.\n")
    assert run_command("rm", "-r", "empty/dir/", url=store.url).exit_code == 3


def test_rm_reports_the_rejection_reason(store: ScriptedNode) -> None:
    refusal = problem(403, "wrong_secret", "The token is wrong.")
    for method in ("GET", "HEAD"):
        store.prepare(f"{method} /v1/buckets/photos/objects/a", refusal)
    result = run_command("rm", "photos/a", url=store.url)
    assert (result.exit_code, result.stderr) == (4, "The token is wrong.\n")
