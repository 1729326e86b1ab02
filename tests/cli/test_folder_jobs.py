"""The options of `cp`, `mv` and `rm` for whole folders, against a node in memory."""

import errno
import json
import os
import shlex
from pathlib import Path
from random import Random

import pytest

from dynamo.cli.copying import copy_job, targets
from dynamo.cli.copying.targets import TargetFiles
from dynamo.client.upload_limits import MIB
from tests.support.cluster import API_PORT
from tests.support.scripted_node import Reply, problem, run_command

FILES = {"a": b"1", "b.tmp": b"2", "sub/.env": b"3", "sub/c": b"4", "sub.d": b""}
DIRECTIONS = ["./in box/out", "box/in ./out", "box/in box/out"]
LISTING = "/v1/buckets/box/objects"


def run(store, line, status=0, data=b""):
    result = run_command(*shlex.split(line), url=store.url, input=data, catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result


def outcomes(store, line, status=0):
    """Return the outcome of each file, by its name below `in/`."""
    files = map(json.loads, run(store, f"{line} --json", status).stdout.splitlines())
    return {f.get("source", f.get("key")).partition("in/")[2]: f["outcome"] for f in files}


def write(store, folder, files):
    """Write files both on this machine and in the store."""
    for name, data in files.items():
        Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
        Path(folder, name).write_bytes(data)
        os.utime(Path(folder, name), (1, 1))
        put(store, f"{folder}/{name}", data)


def put(store, key, data, headers=None):
    assert store.real.ask("PUT", f"{LISTING}/{key}", data, headers, port=API_PORT).status < 300


def write_siblings(store, key, *contents):
    context = store.real.ask("GET", f"{LISTING}/{key}", port=API_PORT).headers["x-dynamo-context"]
    for data in contents:
        put(store, key, data, {"x-dynamo-context": context})


def read_target(store, direction, name):
    if "./out" in direction:
        return Path("out", name).read_bytes()
    return store.files("box")[f"out/{name}"]


@pytest.fixture
def box(store, request):
    run(store, f"bucket make box {getattr(request, 'param', '')}")
    write(store, "in", FILES)
    store.seen.clear()
    return store


@pytest.mark.parametrize("direction", DIRECTIONS)
def test_a_repeat_copies_only_what_has_changed(box, direction):
    line = f"cp -r --skip-unchanged {direction}"
    assert outcomes(box, line) == dict.fromkeys(FILES, "copied")
    box.seen.clear()
    assert "Copied: 0 files, 0 B. Unchanged: 5 files." in run(box, line).stderr
    assert not box.requests("", f"{LISTING}/") + box.requests("POST")
    write(box, "in", {"a": b"9"})
    assert outcomes(box, line) == dict.fromkeys(FILES, "unchanged") | {"a": "copied"}
    assert read_target(box, direction, "a") == b"9"


@pytest.mark.long
@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("writer", ["cp", "parts", "s3"])
def test_no_changed_byte_is_skipped(box, writer, is_encrypted):
    settings = json.dumps({"encryption": is_encrypted}).encode()
    assert box.real.ask("PUT", "/v1/buckets/box/settings", settings, port=API_PORT).status == 200
    random = Random(writer)
    data = bytearray(random.randbytes(5 * MIB + 9 if writer == "parts" else 999))
    for position in (0, random.randrange(len(data)), -1):
        data[position] ^= 1 << random.randrange(8)
        Path("in/a").write_bytes(data)
        os.utime("in/a", (1, 1))
        upload = "cp --skip-unchanged ./in/a box/in/a"
        assert outcomes(box, f"{upload} --part-size 5MiB") == {"a": "copied"}
        if writer == "s3":
            box.real.put("in/a", bytes(data))
        assert outcomes(box, upload) == {"a": "unchanged"}
        for target in ("./out/a", "box/out/a"):
            for outcome in ("copied", "unchanged"):
                assert outcomes(box, f"cp --skip-unchanged box/in/a {target}") == {"a": outcome}
            assert read_target(box, target, "a") == data


def test_siblings_and_pipes_are_never_unchanged(box):
    write_siblings(box, "out/a", b"other", b"1")
    assert outcomes(box, "cp --skip-unchanged ./in/a box/out/") == {"a": "copied"}
    Path("-").write_bytes(b"1")
    run(box, "cp --skip-unchanged - box/out/a", data=b"2")
    assert box.files("box")["out/a"] == b"2"


@pytest.mark.parametrize(
    ("refusal", "outcome"),
    [
        (problem(403, "access_denied", "No."), "unchanged"),
        (problem(503, "quorum_not_met", "No."), "copied"),
    ],
)
def test_a_target_that_cannot_be_listed(box, refusal, outcome):
    box.prepare(f"GET {LISTING}", refusal)
    assert outcomes(box, "cp -r --skip-unchanged ./in box/in") == dict.fromkeys(FILES, outcome)


@pytest.mark.parametrize("command", [*(f"cp {d}" for d in DIRECTIONS), "mv box/in box/out"])
def test_a_dry_run_lists_what_the_real_run_does(box, command):
    write(box, "out", {"a": b"old"})
    write_siblings(box, "in/bad", b"x", b"y")
    Path("in/bad").symlink_to("nowhere")
    line = f"{command} -r --no-clobber --exclude .env --exclude '*.tmp'"
    verb = "moved" if "mv" in command else "copied"
    expected = {"a": "exists", "bad": "failed", "sub/c": verb, "sub.d": verb}
    local_files = set(Path().rglob("*"))
    assert outcomes(box, f"{line} --dry-run", 1) == expected
    _, source, target = command.split()
    assert sorted(run(box, f"{line} --dry-run", 1).stdout.splitlines()) == [
        f"{source}/{name} -> {target}/{name}" for name in ("sub.d", "sub/c")
    ]
    assert {seen.method for seen in box.seen} <= {"GET", "HEAD"}
    assert set(Path().rglob("*")) == local_files
    assert outcomes(box, line, 1) == expected
    assert [read_target(box, command, name) for name in ("a", "sub/c")] == [b"old", b"4"]
    assert {"in/a", "in/b.tmp", "in/sub/.env"} <= box.files("box").keys()


@pytest.mark.parametrize("line", ["cp box/no ./new/", "cp ./in/a nix/", "mv box/in/a nix/"])
def test_a_dry_run_fails_like_the_real_run(box, line):
    message = run(box, f"{line} --dry-run", 3).stderr
    assert not Path("new").exists()
    assert run(box, line, 3).stderr == message


def test_an_invalid_name_and_a_missing_source_have_failed(box):
    Path("in/\udcff").touch()
    for option in ("--dry-run", ""):
        assert outcomes(box, f"cp -r ./in box/out {option}", 1)["\udcff"] == "failed"
        line = f"mv box/in/a box/in/no box/new/ {option}"
        assert outcomes(box, line, 3) == {"a": "moved", "no": "failed"}


def test_an_unreadable_source_fails_alone_and_replaces_nothing(box):
    write(box, "new", {"a": b"intact"})
    box.prepare(f"GET {LISTING}/in%2Fa", problem(500, "missing_chunks", "No replica."))
    assert outcomes(box, "mv box/in/a box/new/", 1) == {"a": "failed"}
    assert "already includes" in run(box, "mv box/in/a box/in/a box/new/", 2).stderr
    result = run(box, "mv box/in/a box/in/b.tmp box/new/", 1)
    assert "box/in/a: No replica." in result.stderr
    files = box.files("box")
    assert (files["in/a"], files["new/a"], files["new/b.tmp"]) == (b"1", b"intact", b"2")


def test_rm_keeps_excluded_files(box):
    line = "rm -r box/in box/in/a --exclude sub/ --exclude box/in/b.tmp --exclude typo"
    assert "--exclude typo matches no file" in run(box, line, 2).stderr
    expected = {"a": "deleted", "sub.d": "deleted"}
    assert outcomes(box, f"{line} --dry-run") == expected
    assert not box.requests("DELETE")
    assert outcomes(box, f"{line} --yes") == expected
    assert list(box.files("box")) == ["in/b.tmp", "in/sub/.env", "in/sub/c"]


@pytest.mark.parametrize("box", ["", "--s3", "--conflicts latest"], indirect=True)
def test_no_clobber_keeps_a_file_that_appears_after_the_listing(box, monkeypatch):
    monkeypatch.setattr(TargetFiles, "find", lambda *_: None)
    put(box, "out/a", b"old")
    for line in ("cp ./in/a", "cp box/in/a", "mv box/in/a"):
        assert outcomes(box, f"{line} box/out/ --no-clobber") == {"a": "exists"}
        run(box, f"{line} box/new{line[::3]} --no-clobber")
    assert box.files("box")["out/a"] == b"old"


@pytest.mark.parametrize("has_hard_links", [True, False])
def test_no_clobber_keeps_a_file_that_appears_during_a_download(box, monkeypatch, has_hard_links):
    def refuse(*_, **__):
        raise OSError(errno.EPERM, "")

    if not has_hard_links:
        monkeypatch.setattr(os, "link", refuse)
    run(box, "cp --no-clobber box/in/b.tmp ./out/")
    monkeypatch.setattr(copy_job, "download_to_sink", lambda *_: Path("out/a").write_text("mine"))
    assert outcomes(box, "cp --no-clobber box/in/a ./out/") == {"a": "exists"}
    assert {f.name: f.read_text() for f in Path("out").iterdir()} == {"a": "mine", "b.tmp": "2"}


@pytest.mark.parametrize(
    "source", ["./in/a", "-", "box/in/a", "box/f.jpg", "relayed", "relayed, itself"]
)
def test_cp_sets_headers(box, source):
    put(box, "f.jpg", b"1", {"cache-control": "old"})
    if source.startswith("relayed"):
        box.prepare("POST /v1/buckets/box/copy/f%2Ejpg", problem(403, "access_denied", "No."))
        source = "box/f.jpg" if source.endswith("itself") else "box/in/a"
    run(box, f"cp {source} box/f.jpg --content-type a/b --cache-control no-store", data=b"1")
    file = box.real.ask("GET", f"{LISTING}/f.jpg", port=API_PORT)
    assert (file.headers["content-type"], file.headers["cache-control"]) == ("a/b", "no-store")
    assert file.body == b"1"


def test_bad_options_change_nothing(box):
    for line in (
        "cp box/in/a ./x --content-type a/b",
        "cp ./in/a box/ --cache-control 'a\nb'",
        "cp ./in/a box/ --jobs 0",
        "rm -r box/in --yes --exclude ''",
        "rm box/in/a --yes --version null --exclude a",
    ):
        run(box, line, 2)
    assert {seen.method for seen in box.seen} <= {"GET"}


def test_json_keeps_the_fields_of_the_response_and_stays_out_of_content(box):
    file = json.loads(run(box, "cp ./in/a box/x --json").stdout)
    assert list(file) == ["id", "size", "etag", "source", "target", "outcome"]
    assert json.loads(run(box, "mv box/x box/y --json").stdout)["source_deleted"]
    error = json.loads(run(box, "cp box/x ./x --json", 3).stdout)
    assert (error["code"], error["source"], error["outcome"]) == ("no_such_file", "box/x", "failed")
    assert run(box, "cp box/y - --json").stdout == "1"
    box.prepare(f"DELETE {LISTING}/y", Reply(500, b"<html>"))
    assert json.loads(run(box, "rm box/y --json", 1).stdout)["outcome"] == "failed"


@pytest.mark.parametrize(("box", "pages"), [("", 3), ("--s3", 1)], indirect=["box"])
def test_the_target_is_listed_only_for_siblings_that_can_exist(box, monkeypatch, pages):
    monkeypatch.setattr(targets, "PAGE_SIZE", 2)
    run(box, "cp -r ./in box/in")
    assert len(box.requests("GET", LISTING)) == pages
