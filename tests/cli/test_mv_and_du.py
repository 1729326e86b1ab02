"""`dynamo mv`, `du`, `rm --version` and copies on the server, against a node in memory."""

from __future__ import annotations

import json

import pytest
from click.testing import Result

from dynamo.client import Client
from tests.cli.test_cp import NO_ROUTE
from tests.client.test_library import write_siblings
from tests.support.scripted_node import Reply, ScriptedNode, problem, run_command

FILES = {key: key.encode() for key in ("cat", "a/x/f", "a/x/x/f", "a/y/g", "ab/f")}


def dynamo(store: ScriptedNode, line: str, status: int = 0, data: bytes = b"") -> Result:
    """Run a command line, and check its exit status."""
    result = run_command(*line.split(), url=store.url, input=data, catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result


def make_versioned_bucket(store: ScriptedNode) -> None:
    dynamo(store, "bucket make docs --s3 --versioning on")


@pytest.mark.parametrize(
    ("arguments", "new_names"),
    [
        ("photos/cat photos/dog", {"cat": "dog"}),
        ("photos/cat s3://photos/ab/f photos/n/", {"cat": "n/cat", "ab/f": "n/f"}),
        ("-r photos/a/x photos/a/xx", {"a/x/f": "a/xx/f", "a/x/x/f": "a/xx/x/f"}),
        ("-r photos/a/y/ photos/", {"a/y/g": "y/g"}),
        ("-r photos/a/y photos/a", {"a/y/g": "a/g"}),
    ],
)
def test_names_of_moves(store: ScriptedNode, arguments: str, new_names: dict[str, str]) -> None:
    store.fill(FILES)
    dynamo(store, f"mv {arguments}")
    assert store.files() == {new_names.get(key, key): data for key, data in FILES.items()}
    assert not store.requests("DELETE")


def test_a_doubtful_move_changes_nothing(store: ScriptedNode) -> None:
    store.fill(FILES)
    for arguments, message in {
        "photos/cat photos/": "onto itself",
        "-r photos/a photos/a": "onto itself",
        "-r photos/a photos/a/new": "into itself",
        "-r photos/ photos/new": "into itself",
        "-r photos/a/x photos/a": "photos/a/x/x/f would become photos/a/x/f",
        "-r photos/a photos/a/x photos/n/": "already includes",
        "photos/a/x/f photos/ab/f photos/n/": "would both go to photos/n/f",
        "photos/cat photos/ab/f photos/n": "with a slash",
        "photos/a photos/n": "Add -r to move",
        "photos/cat dog": "only within the store",
    }.items():
        assert message in dynamo(store, f"mv {arguments}", 2).stderr
    assert not store.requests("POST")
    assert store.files() == FILES


def test_a_copy_does_not_replace_a_file_that_it_also_copies(store: ScriptedNode) -> None:
    store.fill(FILES | {"a/x/x/g": b"g"})
    result = dynamo(store, "cp -r photos/a/x photos/a", 1)
    assert "would replace photos/a/x/f, which is copied too" in result.stderr
    assert store.files() == FILES | {"a/f": b"a/x/f", "a/x/x/g": b"g", "a/x/g": b"g"}


def test_a_repeat_finishes_a_move(store: ScriptedNode) -> None:
    store.fill({"a/1": b"1", "b/2": b"2", "b/3": b"3"})
    store.prepare("POST /v1/buckets/photos/move/n%2Fb%2F2", problem(503, "overloaded", "Later."))
    line = "mv -r photos/a/ photos/b/ photos/n/"
    assert "Moved: 2 files, 2 B. A move is not atomic." in dynamo(store, line, 1).stderr
    store.prepared.clear()
    assert dynamo(store, line, 3).stderr == "There is no photos/a/.\nMoved: 1 file, 1 B.\n"
    assert store.files() == {"n/a/1": b"1", "n/b/2": b"2", "n/b/3": b"3"}


@pytest.mark.parametrize(
    ("reply", "message"),
    [(NO_ROUTE, "too old to move"), (Reply(200, {"source_deleted": False}), "so it stays")],
)
def test_a_source_that_stays_is_a_failure(store: ScriptedNode, reply: Reply, message: str) -> None:
    store.fill({"a": b"1"})
    store.prepare("POST /v1/buckets/photos/move/b", reply)
    assert message in dynamo(store, "mv photos/a photos/b", 1).stderr
    assert store.files() == {"a": b"1"}


def test_a_file_with_siblings_moves_once_one_is_chosen(store: ScriptedNode) -> None:
    with Client(store.url) as client:
        write_siblings(client, "f", b"old", b"new")
        write_siblings(client, "g", b"1", b"2")
        chosen = client.get("photos", "f").siblings[1]
    assert "has siblings, so it stays" in dynamo(store, "mv photos/f photos/h", 1).stderr
    assert chosen.version in dynamo(store, "cp photos/f photos/h", 1).stderr
    assert "only the newest sibling counts" in dynamo(store, "du photos").stderr
    dynamo(store, f"cp --version {chosen.version} photos/f photos/f")
    assert "all siblings of photos/g" in dynamo(store, "mv photos/f photos/g").stderr
    assert store.files() == {"g": chosen.data}


def test_a_copy_does_not_pass_through_the_client(store: ScriptedNode) -> None:
    with Client(store.url) as client:
        stored = client.put("photos", "a", b"abc", content_type="a/b", metadata={"c": "d"})
        client.set_tags("photos", "a", {"e": "f"})
        store.seen.clear()
        dynamo(store, "cp photos/a photos/b")
        assert not store.requests("PUT") + store.requests("GET", "/v1/buckets/photos/objects/a")
        copy = client.stat("photos", "b")
        assert (copy.etag, copy.content_type, copy.metadata) == (stored.etag, "a/b", {"c": "d"})
        assert client.tags("photos", "b") == {}


def test_du_sums_by_folder(store: ScriptedNode) -> None:
    store.fill(FILES | {"a/top": b"1"})
    assert dynamo(store, "du photos/a").stdout.splitlines() == [
        "FOLDER       SIZE  FILES",
        "photos/a/x/  12 B      2",
        "photos/a/y/   5 B      1",
        "total        18 B      4",
    ]
    buckets = json.loads(dynamo(store, "du --json").stdout)["folders"]
    assert buckets == [{"path": "photos/", "bytes": 25, "files": 6}]
    assert json.loads(dynamo(store, "du photos/cat --json").stdout)["bytes"] == 3
    dynamo(store, "du photos/ca", 3)


def test_du_counts_old_versions_on_request(store: ScriptedNode) -> None:
    make_versioned_bucket(store)
    for key, data in (("a/f", b"1"), ("a/f", b"22"), ("a/g", b"4444")):
        dynamo(store, f"cp - docs/{key}", data=data)
    dynamo(store, "rm docs/a/g")
    usage = json.loads(dynamo(store, "du docs/a --versions --json").stdout)
    assert usage == {"bytes": 2, "files": 1, "old_bytes": 5, "old_versions": 2, "folders": []}


def test_rm_deletes_only_a_confirmed_version(store: ScriptedNode) -> None:
    make_versioned_bucket(store)
    dynamo(store, "cp - docs/f", data=b"old")
    version = json.loads(dynamo(store, "cp - docs/f --json", data=b"new").stdout)["id"]
    line = f"rm docs/f --version {version}"
    assert "for good?" in dynamo(store, line, 2).stderr
    dynamo(store, f"{line} --dry-run")
    dynamo(store, f"{line} -r --yes", 2)
    dynamo(store, "rm docs/f --version= --yes", 2)
    assert not store.requests("DELETE")
    dynamo(store, f"{line} --yes")
    assert store.files("docs") == {"f": b"old"}
    dynamo(store, f"{line} --yes", 3)
