"""`cp`, `mv` and `rm` do all that they can, name mistakes, and can be repeated."""

import json
import os
from contextlib import closing
from pathlib import Path

import pytest

from dynamo.cli.copying import report, spool
from dynamo.cli.removal import files as removal
from dynamo.cli.support import local_target
from dynamo.cli.support.local_target import DownloadDirectory
from dynamo.client.failure import Failure
from dynamo.features.file_operations.moves import Move
from tests.cli.test_folder_jobs import (
    FILES,
    LISTING,
    box,
    outcomes,
    put,
    run,
    write,
    write_siblings,
)
from tests.support.scripted_node import Reply, problem

__all__ = ["box"]

PROXY_REFUSAL = Reply(405)
DENIED = problem(403, "access_denied", "No.")


def test_rm_keeps_named_files_below_an_excluded_folder(box):
    run(box, "rm box/in/a box/in/sub/c --exclude 'box/in/*'")
    run(box, "rm box/in/sub/c --exclude 'sub/*'")
    run(box, "rm -ry box/in/sub box/in/a --exclude box/in")
    assert len(box.files("box")) == len(FILES)


def test_a_pattern_for_the_contents_of_a_folder_does_not_match_its_marker(box):
    put(box, "in/sub/", b"")
    names = outcomes(box, "mv -r box/in box/out --exclude 'sub/*'")
    assert [name for name in names if name.startswith("sub/")] == ["sub/"]


def test_cp_leaves_out_a_file_with_the_name_of_an_excluded_source_folder(box):
    put(box, "in/sub", b"page")
    assert outcomes(box, "cp -r box/in/sub box/in/a box/out/ --exclude sub/") == {"a": "copied"}


@pytest.mark.parametrize("line", ["mv box/in box/out", "rm -y box/in"])
def test_foreign_syntax_changes_nothing(box, line):
    assert "Patterns have only" in run(box, rf"{line} -r --exclude '\*.tmp'", 2).stderr
    assert {seen.method for seen in box.seen} <= {"GET"}


@pytest.mark.parametrize("pattern", [r"\*.tmp", "!old/", "{*}", "{a,b}" * 40])
def test_cp_warns_of_foreign_syntax_and_then_copies(box, pattern):
    warning, summary = run(box, f"cp -r ./in box/out --exclude '{pattern}'").stderr.splitlines()
    assert warning.startswith(f"Warning: --exclude '{pattern}' matches no file. ")
    assert summary.startswith(f"Copied: {len(FILES)} files")


@pytest.mark.parametrize("line", ["mv -r box/in/sub box/out", "rm -ry box/in/sub"])
@pytest.mark.parametrize("has_file_of_that_name", [False, True])
def test_the_only_source_stays_if_a_pattern_names_it(box, line, has_file_of_that_name):
    if has_file_of_that_name:
        put(box, "in/sub", b"page")
    files = box.files("box")
    assert "but names that folder" in run(box, f"{line} --exclude sub", 2).stderr
    assert box.files("box") == files


def test_rm_asks_about_and_counts_a_file_with_the_name_of_the_folder(box):
    put(box, "in", b"page")
    question = f"Delete the file box/in and {len(FILES)} files in box/in/?"
    assert question in run(box, "rm -r box/in", 2).stderr
    assert "the file" not in run(box, "rm -r box/in/", 2).stderr
    assert run(box, "rm -ry box/in").stderr == f"Deleted: {len(FILES) + 1} files.\n"


def test_rm_does_not_repeat_a_refused_batch_file_by_file(box):
    box.prepare(f"DELETE {LISTING}", DENIED)
    lines = map(json.loads, run(box, "rm -ry box/in --json", 4).stdout.splitlines())
    assert {line["key"]: line["code"] for line in lines} == {
        f"in/{name}": "access_denied" for name in FILES
    }
    assert len(box.requests("DELETE")) == 1


def test_the_advice_of_a_refused_batch_is_given_only_for_its_first_file(box):
    box.prepare(f"DELETE {LISTING}", DENIED)
    lines = run(box, "rm -ry box/in", 4).stderr.splitlines()
    references = [line for line in lines if f"as for box/in/{min(FILES)}." in line]
    assert len(references) == len(FILES) - 1


@pytest.mark.parametrize("line", ["mv box/in box/out", "rm -y box/in"])
def test_an_unused_pattern_is_named_first_in_a_folder_of_any_size(box, monkeypatch, line):
    monkeypatch.setattr(spool, "PAGE_ITEMS", 1)
    monkeypatch.setattr(spool, "MEMORY_BYTES_MAX", 1)
    monkeypatch.setattr(removal, "COUNTED_MAX", 1)
    warning, _ = run(box, f"{line} -r --exclude typo --exclude c").stderr.splitlines()
    assert warning == "Warning: --exclude typo matches no file."
    assert [name for name in box.files("box") if name.startswith("in/")] == ["in/sub/c"]


def test_cp_warns_if_the_patterns_leave_out_every_file(box):
    assert "leaves out every file" in run(box, "cp -r ./in box/out --exclude 'in/*'").stderr
    assert "Warning" not in run(box, "cp -r ./in box/out --exclude in/").stderr


def test_files_that_are_written_during_the_question_stay(box, monkeypatch):
    monkeypatch.setattr("dynamo.client.paths.PAGE_SIZE", 2)
    monkeypatch.setattr(spool, "PAGE_ITEMS", 2)
    monkeypatch.setattr(removal, "COUNTED_MAX", 1)
    monkeypatch.setattr(removal, "confirm", lambda *_, **__: put(box, "in/z", b"new"))
    run(box, "rm -r box/in")
    assert box.files("box") == {"in/z": b"new"}


def test_rm_goes_on_after_a_missing_argument(box):
    result = run(box, "rm -ry box/tmp/ box/in/sub box/no box/in/a", 3)
    assert "There is no box/tmp/." in result.stderr
    assert list(box.files("box")) == ["in/b.tmp", "in/sub.d"]


@pytest.mark.parametrize("is_bulk_refused", [False, True])
def test_rm_deletes_a_folder_in_batches(box, is_bulk_refused):
    if is_bulk_refused:
        box.prepare(f"DELETE {LISTING}", PROXY_REFUSAL)
    assert outcomes(box, "rm -ry box/in") == dict.fromkeys(FILES, "deleted")
    assert len(box.requests("DELETE")) == 1 + len(FILES) * is_bulk_refused
    assert box.files("box") == {}


@pytest.mark.parametrize(
    ("line", "route"),
    [
        ("cp ./in box/out", "PUT /v1/buckets/box/objects/out"),
        ("cp box/in ./out", "GET /v1/buckets/box/objects/in"),
        ("mv box/in box/out", "POST /v1/buckets/box/move/out"),
        ("rm -y box/in", "DELETE /v1/buckets/box/objects/in"),
    ],
)
@pytest.mark.parametrize(
    ("reply", "status", "gives_up"),
    [
        (DENIED, 4, False),
        (problem(500, "missing_chunks", "Lost."), 1, False),
        (problem(503, "overloaded", "Later."), 75, True),
    ],
)
def test_only_the_cluster_makes_a_job_give_up(
    box, monkeypatch, line, route, reply, status, gives_up
):
    monkeypatch.setattr(report, "FAILURES_MAX", 2)
    box.prepare(f"DELETE {LISTING}", PROXY_REFUSAL)
    for name in ("a", "b%2Etmp"):
        box.prepare(f"{route}%2F{name}", reply)
    results = outcomes(box, f"{line} -r --jobs 1", status)
    assert (results["a"], results["b.tmp"], len(results)) == (
        "failed",
        "failed",
        2 if gives_up else 5,
    )


def test_a_lost_record_does_not_stop_a_move(box):
    box.prepare(f"GET {LISTING}/in%2Fa", problem(503, "quorum_not_met", "Lost."))
    entry = {"key": "in/a", "unreadable": True}
    box.prepare(f"GET {LISTING}", Reply(200, {"objects": [entry]}))
    assert outcomes(box, "mv box/in/a box/in/b.tmp box/new/", 75) == {
        "a": "failed",
        "b.tmp": "moved",
    }


def test_an_excluded_folder_need_not_be_readable(box, monkeypatch):
    scandir = os.scandir
    monkeypatch.setattr(os, "scandir", lambda path: scandir("absent" if "sub" in path else path))
    run(box, "cp -r ./in box/out", 1)
    run(box, "cp -r ./in box/out --exclude 'sub/*'")


def test_the_marker_of_a_folder_needs_no_name_in_the_target(box):
    box.fill({}, "site")
    put(box, "in/", b"")
    for verb in ("cp", "mv"):
        run(box, f"{verb} -r box/in/. site/")
    assert (box.files("box"), box.files("site")) == ({}, FILES)


def test_a_dry_run_foresees_names_that_a_disk_cannot_hold(box):
    for name in ("a/b", "a.x", "n" * 300):
        put(box, f"in/{name}", b"")
    for option in ("--dry-run", "", ""):
        results = outcomes(box, f"cp -r box/in ./out {option}", 1)
        assert {name for name in results if results[name] == "failed"} == {"a/b", "n" * 300}


def test_a_file_with_siblings_does_not_keep_its_folder_from_a_download(box):
    write_siblings(box, "in/sub", b"1", b"2")
    expected = dict.fromkeys(FILES, "copied") | {"sub": "failed"}
    assert outcomes(box, "cp -r box/in ./out --dry-run", 1) == expected
    assert outcomes(box, "cp -r box/in ./out", 1) == expected


def test_a_download_removes_only_abandoned_partial_files(box):
    write(box, "out", {".dynamo-0123456789ab.part": b"killed", ".dynamo-mine.part": b""})
    with closing(DownloadDirectory("out")) as running, running.open_file("other"):
        Path("out/.dynamo-0123456789ab.part").touch()
        run(box, "cp box/in/a ./out/")
        assert len(os.listdir("out")) == 3
    assert sorted(os.listdir("out")) == [".dynamo-mine.part", "a", "other"]


def test_no_partial_file_begins_after_an_interruption(monkeypatch):
    folder = DownloadDirectory("out")

    monkeypatch.setattr(local_target, "_find_mode", lambda *_: folder.close())
    with pytest.raises(Failure), folder.open_file("a"):
        pass
    assert os.listdir("out") == []


@pytest.mark.parametrize("box", ["", "--s3", "--s3 --versioning on"], indirect=True)
@pytest.mark.parametrize("source", ["-r box/in/sub/.", "box/in/sub/c"])
@pytest.mark.parametrize("is_copy_deleted", [False, True])
def test_a_repeat_finishes_a_move_without_clobbering(box, monkeypatch, source, is_copy_deleted):
    async def keep_source(*_):
        return False

    put(box, "out/.env", FILES["sub/.env"])
    line = f"mv --no-clobber {source} box/out/"
    with monkeypatch.context() as patch:
        patch.setattr(Move, "_delete_source", keep_source)
        run(box, line, 1)
    if is_copy_deleted:
        run(box, "rm box/out/c")
    for _ in range(2):
        assert outcomes(box, line)["sub/c"] == "moved"
        files = box.files("box")
        assert (files["out/c"], "in/sub/c" in files, "in/sub/.env" in files) == (b"4", False, True)
        run(box, "mv box/out/c box/in/sub/")


def test_a_key_that_may_not_resume_keeps_the_source_of_an_equal_target(box):
    put(box, "a", FILES["a"])
    box.prepare("POST /v1/buckets/box/move/a", problem(403, "access_denied", "No."))
    assert outcomes(box, "mv --no-clobber box/in/a box/") == {"a": "exists"}


def test_a_lost_race_is_no_failure_without_clobbering(box):
    box.prepare("POST /v1/buckets/box/move/a", problem(409, "target_changed", "Repeat."))
    assert outcomes(box, "mv --no-clobber box/in/a box/") == {"a": "exists"}


def test_a_key_that_may_not_read_the_target_does_not_list_it(box):
    box.prepare(f"GET {LISTING}/a", DENIED)
    box.prepare("GET /v1/access", Reply(200, {"key": {"rights": [{}], "policy": None}}))
    run(box, "cp ./in/a box/a")
    assert [seen.path for seen in box.requests("GET", LISTING)] == [f"{LISTING}/a"]


@pytest.mark.parametrize("line", ["cp --skip-unchanged", "mv", "mv --dry-run"])
def test_each_side_is_listed_once(box, line):
    write_siblings(box, "out/a", b"x", b"y")
    assert "all siblings of box/out/a" in run(box, f"{line} -r box/in/ box/out").stderr
    listings = [seen.query for seen in box.requests("GET") if seen.query.get("limit") == "1000"]
    assert sorted(query["prefix"] for query in listings) == ["in/", "out/"]


def test_a_file_that_is_listed_as_lost_is_uploaded_again(box):
    page = {"objects": [{"key": "in/a", "size": 1, "etag": "", "unreadable": True}]}
    box.prepare(f"GET {LISTING}", Reply(200, page))
    assert outcomes(box, "cp --skip-unchanged ./in/a box/in/") == {"a": "copied"}
