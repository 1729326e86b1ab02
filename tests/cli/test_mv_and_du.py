"""`dynamo mv`, `du`, `rm --version` and copies on the server, against a node in memory."""

import json
from pathlib import Path

import pytest
from click.testing import Result

from dynamo.cli.removal import old_versions
from dynamo.client import Client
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
        ("photos/cat photos/ab/f photos/n/.", {"cat": "n/cat", "ab/f": "n/f"}),
        ("photos/ab/f photos/.", {"ab/f": "f"}),
        ("-r photos/ab/. photos/n/", {"ab/f": "n/f"}),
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
        "photos/cat photos/a/..": "do not mean the parent",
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
    assert "Moved: 2 files, 2 B. A move is not atomic." in dynamo(store, line, 75).stderr
    store.prepared.clear()
    assert dynamo(store, line, 3).stderr == "There is no photos/a/.\nMoved: 1 file, 1 B.\n"
    assert store.files() == {"n/a/1": b"1", "n/b/2": b"2", "n/b/3": b"3"}


def test_a_source_that_stays_is_a_failure(store: ScriptedNode) -> None:
    store.fill({"a": b"1"})
    store.prepare("POST /v1/buckets/photos/move/b", Reply(200, {"source_deleted": False}))
    assert "so it stays" in dynamo(store, "mv photos/a photos/b", 1).stderr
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
    assert (usage.pop("upload_bytes"), usage.pop("uploads")) == (0, 0)
    assert usage == {"bytes": 2, "files": 1, "old_bytes": 5, "old_versions": 2, "folders": []}
    assert "`dynamo rm -r --old-versions docs/a`" in dynamo(store, "du docs/a --versions").stderr


def test_du_reports_unfinished_uploads_beside_its_table(store: ScriptedNode) -> None:
    client = Client(store.url)
    upload = client.request("POST", "/v1/buckets/photos/uploads/a/f").json()["upload"]
    client.request("PUT", f"/v1/buckets/photos/parts/a/f?upload={upload}&part=1", b"12345")
    result = dynamo(store, "du photos/a --versions")
    assert result.stdout.splitlines()[-1].split() == ["total", "0", "B", "0", "0", "B", "0"]
    assert "1 unfinished upload of 5 B" in result.stderr
    assert "`dynamo uploads rm photos/a`" in result.stderr
    assert json.loads(dynamo(store, "du --versions --json").stdout)["upload_bytes"] == 5
    store.prepare("GET /v1/buckets/photos/uploads", problem(403, "access_denied", "No."))
    result = dynamo(store, "du photos --versions --json")
    assert json.loads(result.stdout)["upload_bytes"] is None
    assert "not counted" in result.stderr


def count_old_versions(store: ScriptedNode, path: str = "docs") -> int:
    return json.loads(dynamo(store, f"du {path} --versions --json").stdout)["old_versions"]


def test_rm_deletes_old_versions_and_changes_no_current_file(store: ScriptedNode) -> None:
    make_versioned_bucket(store)
    for key in ("a", "a/f", "a/gone", "ab"):
        for data in (b"old", b"new"):
            dynamo(store, f"cp - docs/{key}", data=data)
    dynamo(store, "rm docs/a/gone")
    line = "rm --old-versions docs/a"
    assert "Delete 4 old versions in docs/a for good?" in dynamo(store, f"{line} -r", 2).stderr
    assert len(dynamo(store, f"{line} -r --dry-run").stdout.splitlines()) == 4
    for options in ("--exclude f", "--version null", "docs/ab"):
        dynamo(store, f"{line} -r --yes {options}", 2)
    dynamo(store, f"{line}/ --yes", 2)
    dynamo(store, f"{line}bc -r --yes", 3)
    assert count_old_versions(store) == 5
    assert "1 old version (3 B)" in dynamo(store, f"{line} --yes").stderr
    dynamo(store, f"{line} -r --yes")
    assert count_old_versions(store) == count_old_versions(store, "docs/ab") == 1
    assert store.files("docs") == {"a": b"new", "a/f": b"new", "ab": b"new"}


def test_rm_spares_an_old_version_whose_id_a_write_could_take(store: ScriptedNode) -> None:
    dynamo(store, "bucket make docs --s3")
    for state in ("on", "paused"):
        dynamo(store, "cp - docs/f", data=state.encode())
        dynamo(store, f"bucket set docs --versioning {state} --yes")
    assert "--versioning on" in dynamo(store, "rm -r --old-versions docs --yes").stderr
    assert count_old_versions(store) == 1
    dynamo(store, "bucket set docs --versioning on")
    dynamo(store, "rm -r --old-versions docs --yes")
    assert (count_old_versions(store), store.files("docs")) == (0, {"f": b"paused"})


@pytest.mark.parametrize("newest", ["marker", "version"])
def test_rm_keeps_a_version_that_has_become_current(store, monkeypatch, newest) -> None:
    make_versioned_bucket(store)
    for data in (b"1", b"2"):
        dynamo(store, "cp - docs/f", data=data)
    dynamo(store, "rm docs/f" if newest == "marker" else "cp - docs/f")
    client = Client(store.url)
    newest_id = next(client.list_versions("docs")).version
    monkeypatch.setattr(
        old_versions, "confirm", lambda *_, **__: client.delete_version("docs", "f", newest_id)
    )
    result = dynamo(store, "rm -r --old-versions docs --json --jobs 1")
    outcomes = [json.loads(line)["outcome"] for line in result.stdout.splitlines()]
    assert outcomes == ["kept", "deleted"]
    assert "Kept: 1 version" in result.stderr
    assert (store.files("docs"), count_old_versions(store)) == ({"f": b"2"}, 0)


def test_rm_keeps_a_write_that_has_taken_the_id_null(store, monkeypatch) -> None:
    dynamo(store, "bucket make docs --s3")
    dynamo(store, "cp - docs/f", data=b"1")
    dynamo(store, "bucket set docs --versioning on")
    dynamo(store, "cp - docs/f", data=b"2")

    def pause_and_write(*_, **__):
        client = Client(store.url)
        client.request("PUT", "/v1/buckets/docs/settings", b'{"versioning": "paused"}')
        client.put("docs", "f", b"3")

    monkeypatch.setattr(old_versions, "confirm", pause_and_write)
    assert "Kept: 1 version" in dynamo(store, "rm -r --old-versions docs").stderr
    assert store.files("docs") == {"f": b"3"}


def test_a_dry_run_does_not_count_locked_old_versions(store: ScriptedNode) -> None:
    make_versioned_bucket(store)
    Client(store.url).request("PUT", "/v1/buckets/docs/settings", b'{"locks": true}')
    ids = [json.loads(dynamo(store, "cp - docs/f --json", data=b"x").stdout)["id"] for _ in "123"]
    hold = f"/v1/buckets/docs/legal-hold/f?version={ids[0]}"
    Client(store.url).request("PUT", hold, b'{"legal_hold": true}')
    result = dynamo(store, "rm -r --old-versions docs --dry-run")
    assert result.stdout == f"docs/f {ids[1]}\n"
    assert result.stderr.splitlines() == [
        "Would delete 1 old version (1 B). Nothing was changed.",
        "Object lock protects 1 old version.",
    ]


def test_rm_goes_on_after_a_locked_old_version(store: ScriptedNode) -> None:
    make_versioned_bucket(store)
    for data in (b"1", b"2", b"3"):
        dynamo(store, "cp - docs/f", data=data)
    locked = problem(403, "version_locked", "No.")
    store.prepare("DELETE /v1/buckets/docs/versions/f", locked, Reply(204))
    assert dynamo(store, "rm --old-versions docs/f --yes --jobs 1", 4).stderr.splitlines() == [
        "Deleted: 1 old version (1 B).",
        "Object lock protects 1 old version.",
    ]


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


def test_a_forgotten_slash_costs_no_file(store: ScriptedNode) -> None:
    store.fill({"old/dec": b"12", "jan": b"1", "feb": b"2"})
    assert "write photos/old/ with" in dynamo(store, "mv photos/jan photos/old").stderr
    for options in ("", "-r", "--json"):
        assert "add --yes" in dynamo(store, f"mv {options} photos/feb photos/old", 2).stderr
    # The file appears after the command has looked for it.
    store.prepare("GET /v1/buckets/photos/objects/old", problem(404, "no_such_file", "None."))
    assert "Add --yes" in dynamo(store, "mv photos/feb photos/old", 1).stderr
    store.prepared.clear()
    assert store.files() == {"old/dec": b"12", "old": b"1", "feb": b"2"}
    dynamo(store, "mv photos/feb photos/old --yes")
    assert store.files() == {"old/dec": b"12", "old": b"2"}


@pytest.mark.parametrize("paths", ["photos/a/f photos/a/g photos/b/", "-r photos/a photos/b"])
def test_no_slash_is_forgotten_inside_a_target_folder(store: ScriptedNode, paths: str) -> None:
    store.fill({"a/f": b"1", "a/g": b"2", "b/f": b"3", "b/f/x": b"4", "b/h/x": b"5"})
    for command in ("cp", "mv"):
        assert "also a folder" not in dynamo(store, f"{command} {paths}").stderr
    assert store.files()["b/f"] == b"1"


@pytest.mark.parametrize(
    "reply", [problem(403, "access_denied", "No."), problem(503, "quorum_not_met", "Down.")]
)
def test_an_overwrite_needs_no_listing(store: ScriptedNode, reply: Reply) -> None:
    store.fill({"a": b"1", "b": b"2"})
    store.prepare("GET /v1/buckets/photos/objects", reply)
    assert not dynamo(store, "cp - photos/a", data=b"3").stderr
    assert sum(request.path.endswith("/objects") for request in store.seen) == 1
    assert bool(dynamo(store, "mv photos/a photos/b").stderr) == (reply.status == 503)
    assert store.files() == {"b": b"3"}


def test_a_final_dot_means_the_folder(store: ScriptedNode) -> None:
    Path("f").write_bytes(b"1")
    dynamo(store, "cp f photos/a/.")
    dynamo(store, "cp - photos/a/.", 2)
    assert "leave out the dot" in dynamo(store, "rm -ry photos/a/.", 3).stderr
    assert store.files() == {"a/f": b"1"}
    for command in ("ls", "du"):
        assert "1 B" in dynamo(store, f"{command} photos/a/.").stdout
    dynamo(store, "cp -r photos/a/. ./out/")
    assert Path("out/f").read_bytes() == b"1"


def test_names_with_dots_stay_usable(store: ScriptedNode) -> None:
    store.fill({"a/.": b"1", "a/f": b"2"})
    assert "dots become a folder's name" in dynamo(store, "mv photos/a/. photos/./g").stderr
    assert store.files() == {"./g": b"1", "a/f": b"2"}


@pytest.mark.parametrize("is_relayed", [False, True])
def test_a_copy_onto_itself_warns_and_keeps_tags(store: ScriptedNode, is_relayed: bool) -> None:
    store.fill({"f": b"stored"})
    Path("photos").mkdir()
    Path("photos/f").write_bytes(b"local")
    if is_relayed:
        store.prepare("POST /v1/buckets/photos/copy/f", problem(403, "access_denied", "No."))
    with Client(store.url) as client:
        client.set_tags("photos", "f", {"a": "b"})
        version = client.stat("photos", "f").version
        warnings = dynamo(store, "cp photos/f s3://photos/").stderr
        assert "write ./photos/f" in warnings
        assert ("uploaded again" in warnings) == is_relayed
        assert client.stat("photos", "f").version != version
        version = client.stat("photos", "f").version
        warnings = dynamo(store, f"cp --version {version} s3://photos/f photos/").stderr
        assert bool(warnings) == is_relayed
        assert client.tags("photos", "f") == {"a": "b"}


def test_rm_deletes_one_sibling_and_warns_before_all(store: ScriptedNode) -> None:
    with Client(store.url) as client:
        write_siblings(client, "f", b"1", b"2", b"3")
        for options, status in (("", 2), ("--dry-run", 0)):
            result = dynamo(store, f"rm photos/f --version null {options}", status)
            assert "deletes all siblings" in result.stderr
        for contents in ([b"3", b"2", b"1"], [b"2", b"1"], [b"1"]):
            siblings = client.get("photos", "f").siblings
            assert [sibling.data for sibling in siblings] == contents
            line = f"rm photos/f --version {siblings[0].version}"
            dynamo(store, line, 2)
            assert ("new ids" in dynamo(store, f"{line} --yes").stderr) == (len(contents) == 3)
            dynamo(store, f"{line} --yes", 3)
    assert store.files() == {}


@pytest.mark.parametrize("line", ["mv docs/a/f docs/b/f", "mv -r docs/a docs/b"])
def test_the_advice_at_a_full_quota_works(store: ScriptedNode, line: str) -> None:
    dynamo(store, "bucket make docs --max 10KiB")
    dynamo(store, "cp - docs/a/f", data=bytes(6000))
    store.real.cluster.pass_time(5)
    advice = dynamo(store, line, 1).stderr
    assert "Repeat the command" not in advice
    dynamo(store, advice.split("`")[-2].removeprefix("dynamo"))
    dynamo(store, line)


@pytest.mark.parametrize("line", ["mv photos/a/f photos/b/f", "mv -r photos/a photos/b"])
def test_a_move_warns_of_replicas_and_of_what_it_drops(store: ScriptedNode, line: str) -> None:
    store.fill({"a/f": bytes(2_000_000), "a/small": bytes(100_000)})
    code = {"in_use": "2+1", "after_s": 3600, "copies": 3, "disk_per_byte": 1.5}
    store.prepare("GET /v1/buckets/photos/code", Reply(200, code))
    result = {"size": 1, "source_deleted": True, "warnings": ["No ACL."]}
    store.prepare("POST /v1/buckets/photos/move/b%2Ff", Reply(200, result))
    warnings = dynamo(store, line).stderr.splitlines()
    assert "6 MB of disk space instead of 3 MB" in warnings[0]
    assert warnings[1] == "Warning: photos/b/f: No ACL."
