"""Tests of `dynamo cp` in all directions, and of what it does when something breaks."""

import hashlib
import json
import os
from pathlib import Path
from threading import Thread

import pytest
from blake3 import blake3

from dynamo.cli.copying.report import FAILURES_MAX
from dynamo.client.upload import BUFFER_BYTES
from tests.support.scripted_node import (
    FakeTime,
    Reply,
    ScriptedNode,
    file_reply,
    problem,
    run_command,
)

CAT = "GET /v1/buckets/photos/objects/cat%2Ejpg"
PROXY_REFUSAL = Reply(405)
PUT_CAT = "PUT /v1/buckets/photos/objects/cat%2Ejpg"


def make(**files: str) -> None:
    """Write local files. Two underscores in a name stand for a slash."""
    for name, text in files.items():
        path = Path(name.replace("__", "/"))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


@pytest.mark.parametrize(
    ("args", "stored"),
    [
        (["cat", "photos/"], ["cat"]),
        (["./cat", "photos/2026/"], ["2026/cat"]),
        (["cat", "photos/2026/dog"], ["2026/dog"]),
        (["cat", "./dir/a", "photos/x/"], ["x/a", "x/cat"]),
        (["-r", "./dir", "photos/new"], ["new/a", "new/sub/b"]),
        (["-r", "./dir/", "photos/new/"], ["new/dir/a", "new/dir/sub/b"]),
        (["-r", "dir", "photos/"], ["dir/a", "dir/sub/b"]),
        (["-r", ".", "photos/"], ["cat", "dir/a", "dir/sub/b"]),
    ],
)
def test_names_of_uploads(store: ScriptedNode, args: list[str], stored: list[str]) -> None:
    make(cat="meow", dir__a="1", dir__sub__b="2")
    assert run_command("cp", *args, url=store.url).exit_code == 0
    assert sorted(store.files()) == stored


@pytest.mark.parametrize(
    ("args", "written"),
    [
        (["photos/cat", "."], ["cat"]),
        (["photos/cat", "dog"], ["dog"]),
        (["photos/cat", "./new/"], ["new/cat"]),
        (["photos/cat", "old"], ["old/cat"]),
        (["photos/cat", "photos/dir/a", "old"], ["old/a", "old/cat"]),
        (["-r", "photos/dir", "./new"], ["new/a", "new/sub/b"]),
        (["-r", "photos/dir/", "old"], ["old/a", "old/sub/b"]),
        (["-r", "photos/dir", "."], ["dir/a", "dir/sub/b"]),
        (["-r", "photos/", "./new"], ["new/cat", "new/dir/a", "new/dir/sub/b"]),
        (["-r", "photos/cat", "dog"], ["dog"]),
    ],
)
def test_names_of_downloads(store: ScriptedNode, args: list[str], written: list[str]) -> None:
    store.fill({"cat": b"meow", "dir/a": b"1", "dir/sub/b": b"2"})
    Path("old").mkdir()
    assert run_command("cp", *args, url=store.url).exit_code == 0
    files = [str(path) for path in Path().rglob("*") if path.is_file()]
    assert sorted(files) == written


@pytest.mark.parametrize(
    "refusal",
    [problem(403, "access_denied", "No."), problem(413, "too_large", "No."), PROXY_REFUSAL],
)
def test_a_copy_that_the_server_refuses_passes_through_the_client(
    store: ScriptedNode, refusal: Reply
) -> None:
    store.prepare("POST /v1/buckets/backup/copy/cat%2Ejpg", refusal)
    headers = {"Content-Type": "image/jpeg", "X-Dynamo-Meta-Camera": "old", "X-Other": "1"}
    reply = file_reply(b"meow")
    store.prepare(CAT, Reply(200, b"meow", {**reply.headers, **headers}))
    store.fill({}, "backup")
    assert run_command("cp", "photos/cat.jpg", "backup/", url=store.url).exit_code == 0
    assert store.files("backup") == {"cat.jpg": b"meow"}
    sent = store.requests("PUT")[0].headers
    assert (sent["content-type"], sent["x-dynamo-meta-camera"]) == ("image/jpeg", "old")
    assert "x-other" not in sent
    assert "x-dynamo-context" not in sent


def test_one_of_several_versions_can_replace_all(store: ScriptedNode) -> None:
    store.prepare("POST /v1/buckets/photos/copy/cat", PROXY_REFUSAL)
    store.prepare("GET /v1/buckets/photos/objects/cat", file_reply(b"meow"))
    store.prepare("PUT /v1/buckets/photos/objects/cat", Reply(200, {"etag": ""}))
    args = ("cp", "photos/cat", "photos/cat", "--version", "n1.2")
    assert run_command(*args, url=store.url).exit_code == 0
    assert store.requests("GET")[-1].query == {"version": "n1.2"}
    assert store.requests("PUT")[0].headers["x-dynamo-context"] == "seen"


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (["cat", "dog"], "Both paths are local"),
        (["dir", "photos/"], "dir is a folder. Add -r"),
        (["photos/dir/", "."], "photos/dir/ is a folder. Add -r"),
        (["photos/dir", "."], "photos/dir is a folder. Add -r"),
        (["cat", "dir", "photos/x"], "Add -r"),
        (["cat", "cat", "photos/x"], "write photos/x/ with a slash"),
        (["-r", "photos/dir", "photos/dir/copy"], "the copy would never end"),
        (["-r", "photos/dir", "photos/dir"], "photos/dir/ cannot be copied onto itself"),
        (["-r", "photos/dir/.", "photos/dir/"], "photos/dir/ cannot be copied onto itself"),
        (["/cat", "/photos"], "Both paths"),
    ],
)
def test_cp_rejects_ambiguous_arguments_and_uploads_nothing(
    store: ScriptedNode, args: list[str], text: str
) -> None:
    make(cat="meow", dir__a="1")
    store.fill({"dir/a": b"1"})
    result = run_command("cp", *args, url=store.url)
    assert result.exit_code == 2
    assert text in result.stderr
    assert not store.requests("PUT")


def test_upload_sends_its_digest_and_a_unique_idempotency_key(store: ScriptedNode) -> None:
    make(a="1", b="2")
    assert run_command("cp", "a", "b", "photos/", url=store.url).exit_code == 0
    sent = {seen.path[-1]: seen.headers for seen in store.requests("PUT")}
    assert sent["a"]["x-dynamo-sha256"] == hashlib.sha256(b"1").hexdigest()
    assert len({headers["idempotency-key"] for headers in sent.values()}) == 2


def test_an_upload_is_sent_again_with_the_same_key(store: ScriptedNode) -> None:
    Path("cat.jpg").write_bytes(b"meow" * 100_000)
    stored = Reply(200, {"etag": ""})
    busy = problem(503, "overloaded", "Later.")
    store.prepare(PUT_CAT, Reply(200, b"....", breaks_after=2), busy, stored)
    assert run_command("cp", "cat.jpg", "photos/", url=store.url).exit_code == 0
    sent = store.requests("PUT")
    assert [len(seen.body) for seen in sent] == [400_000] * 3
    assert len({seen.headers["idempotency-key"] for seen in sent}) == 1
    assert sent[0].headers["content-type"] == "image/jpeg"


def test_file_modified_during_upload_is_reported(store: ScriptedNode) -> None:
    make(**{"cat.jpg": "meow"})
    store.prepare(PUT_CAT, problem(400, "digest_mismatch", "The digest differs."))
    result = run_command("cp", "cat.jpg", "photos/", url=store.url)
    assert (result.exit_code, result.stderr) == (
        1,
        "The file changed while it was copied. Copy it again.\n",
    )


@pytest.mark.parametrize("size", [0, 3, BUFFER_BYTES, BUFFER_BYTES + 3])
@pytest.mark.long
def test_the_standard_input_is_stored(store: ScriptedNode, size: int) -> None:
    data = os.urandom(size)
    assert run_command("cp", "-", "photos/x", url=store.url, input=data).exit_code == 0
    assert store.files()["x"] == data


def test_a_long_input_cannot_be_sent_twice(store: ScriptedNode, monkeypatch) -> None:
    monkeypatch.setattr("dynamo.client.pipe_body.REPEATABLE_BYTES", BUFFER_BYTES)
    store.prepare("PUT /v1/buckets/photos/objects/x", Reply(200, b"....", breaks_after=1))
    data = bytes(BUFFER_BYTES + 1)
    result = run_command("cp", "-", "photos/x", url=store.url, input=data)
    assert result.exit_code == 1
    assert "cannot be read a second time. With --part-size" in result.stderr


def test_a_file_goes_to_the_standard_output(store: ScriptedNode) -> None:
    data = os.urandom(1_000_000)
    store.fill({"x": data})
    result = run_command("cp", "photos/x", "-", url=store.url)
    assert (result.exit_code, result.stdout_bytes, result.stderr) == (0, data, "")


def test_a_named_pipe_is_not_replaced_by_a_file(store: ScriptedNode) -> None:
    """Root would otherwise replace /dev/null."""
    store.fill({"x": b"meow"})
    os.mkfifo("pipe")
    read: list[bytes] = []
    reader = Thread(target=lambda: read.append(Path("pipe").read_bytes()))
    reader.start()
    assert run_command("cp", "photos/x", "pipe", url=store.url).exit_code == 0
    reader.join()
    assert read == [b"meow"]
    assert Path("pipe").is_fifo()


def test_a_download_continues_after_a_broken_connection(store: ScriptedNode) -> None:
    data = os.urandom(1_000_000)
    store.fill({"cat.jpg": data})
    whole = file_reply(data)
    middle = {**whole.headers, "Content-Range": "bytes 300000-999999/1000000"}
    end = {**whole.headers, "Content-Range": "bytes 700000-999999/1000000"}
    store.prepare(
        CAT,
        file_reply(data, breaks_after=300_000),
        Reply(206, data[300_000:], middle, breaks_after=400_000),
        Reply(206, data[700_000:], end),
    )
    assert run_command("cp", "photos/cat.jpg", ".", url=store.url).exit_code == 0
    assert Path("cat.jpg").read_bytes() == data
    asked = [seen.headers for seen in store.requests("GET", "/v1/buckets/photos/objects/cat")]
    assert [headers.get("range") for headers in asked] == [None, "bytes=300000-", "bytes=700000-"]
    assert asked[1]["if-range"] == f'"{blake3(data).hexdigest()}"'


def test_a_file_that_is_replaced_meanwhile_is_read_again(store: ScriptedNode) -> None:
    old, new = os.urandom(500_000), os.urandom(400_000)
    store.prepare(CAT, file_reply(old, breaks_after=300_000), file_reply(new))
    assert run_command("cp", "photos/cat.jpg", ".", url=store.url).exit_code == 0
    assert Path("cat.jpg").read_bytes() == new
    store.prepared.clear()
    store.prepare(CAT, file_reply(old, breaks_after=300_000), file_reply(new))
    result = run_command("cp", "photos/cat.jpg", "-", url=store.url)
    assert result.exit_code == 1
    assert "was overwritten during the copy" in result.stderr


def test_wrong_bytes_are_not_accepted(store: ScriptedNode) -> None:
    store.prepare(CAT, Reply(200, b"meow", file_reply(b"woof").headers))
    assert run_command("cp", "photos/cat.jpg", ".", url=store.url).exit_code == 1
    assert list(Path().iterdir()) == []


def test_the_versions_of_a_file_are_listed(store: ScriptedNode) -> None:
    version = {"node": "n1", "modified": "2027-01-15T07:30:00Z", "size": 3_400_000, "etag": "x"}
    versions = [{"id": name, "clock": {}, **version} for name in ("n1.5", "n2.1")]
    store.prepare(CAT, Reply(300, {"versions": versions, "context": "x"}))
    result = run_command("cp", "photos/cat.jpg", ".", url=store.url)
    assert result.exit_code == 1
    assert "photos/cat.jpg has 2 siblings" in result.stderr
    assert "\n  n1.5  from n1, today 07:30, 3.4 MB\n" in result.stderr


def test_other_files_are_copied_if_some_fail(store: ScriptedNode) -> None:
    store.fill(
        {
            "a": b"1",
            "../x": b"2",
            "b//c": b"3",
            "/etc/x": b"4",
            "\x1b[2Jz": b"5",
        }
    )
    store.fill({"empty/": b""})
    result = run_command("cp", "-r", "photos/", "./new", url=store.url)
    assert result.exit_code == 1
    assert "photos/../x: This name is not a valid local path." in result.stderr
    assert "3 files could not be copied. Copied: 2 files, 2 B." in result.stderr
    assert sorted(os.listdir()) == ["new"]
    assert sorted(os.listdir("new")) == ["\x1b[2Jz", "a"]


def test_special_files_are_reported_and_left_out(store: ScriptedNode) -> None:
    make(dir__a="1")
    os.mkfifo("dir/pipe")
    os.symlink("a", "dir/link")
    os.symlink("..", "dir/up")
    os.symlink("nix", "dir/lost")
    result = run_command("cp", "-r", "dir", "photos/", url=store.url)
    assert result.exit_code == 1
    assert "dir/pipe: This is not a regular file." in result.stderr
    assert "dir/lost: This symbolic link is broken." in result.stderr
    assert "dir/up: Symbolic links to directories are not followed." in result.stderr
    assert store.files() == {"dir/a": b"1", "dir/link": b"1"}


def test_missing_bucket_aborts_the_whole_copy(store: ScriptedNode) -> None:
    make(**{f"dir__{number}": "1" for number in range(50)})
    result = run_command("cp", "-r", "./dir", "nix/", url=store.url)
    assert (result.exit_code, result.stderr) == (3, "There is no bucket named 'nix'.\n")
    assert len(store.requests("PUT")) <= 4


@pytest.mark.long
def test_cp_aborts_after_many_failures_of_the_cluster(store: ScriptedNode) -> None:
    for number in range(FAILURES_MAX + 50):
        make(**{f"dir__{number}": ""})
        store.prepare(f"PUT /v1/buckets/photos/objects/{number}", problem(503, "overloaded", "No."))
    result = run_command("cp", "-r", "./dir/.", "photos/", url=store.url)
    assert result.exit_code == 75
    assert "The remaining files were skipped" in result.stderr
    assert result.stderr.count("No.") < FAILURES_MAX + 5


def test_a_local_path_that_looks_like_a_stored_one_is_explained(store: ScriptedNode) -> None:
    make(dir__a="1")
    result = run_command("cp", "dir/a", "photos/", url=store.url)
    assert result.exit_code == 3
    assert "The file on this machine is ./dir/a." in result.stderr


def test_json_prints_the_response_to_each_upload(store: ScriptedNode) -> None:
    make(a="1", b="2")
    result = run_command("cp", "a", "b", "photos/", "--json", url=store.url, time=FakeTime())
    assert result.exit_code == 0
    assert [json.loads(line)["size"] for line in result.stdout.splitlines()] == [1, 1]


def test_one_entry_that_cannot_be_read_does_not_hide_its_neighbours(store: ScriptedNode) -> None:
    """A link to itself is one. A file that vanishes while the folder is copied is another."""
    make(**{f"dir__{number}": "x" for number in range(9)})
    Path("dir/loop").symlink_to("loop")
    result = run_command("cp", "-r", "./dir", "photos/", url=store.url)
    assert result.exit_code == 1
    assert "1 file could not be copied. Copied: 9 files" in result.output


def test_links_to_folders_do_not_end_a_copy(store: ScriptedNode) -> None:
    make(dir__z="x", other__a="y")
    for number in range(FAILURES_MAX + 1):
        Path(f"dir/link{number}").symlink_to("../other")
    result = run_command("cp", "-r", "./dir", "photos/", url=store.url)
    assert result.exit_code == 1
    assert store.files() == {"dir/z": b"x"}


def test_sources_with_the_same_name_do_not_overwrite_each_other(store: ScriptedNode) -> None:
    make(one__x="1", two__x="2")
    result = run_command("cp", "./one/x", "./two/x", "photos/", url=store.url)
    assert result.exit_code == 2
    assert "Several sources are called x" in result.output
    assert store.files() == {}


@pytest.mark.parametrize("option", [(), ("-r",)])
def test_a_local_file_that_does_not_exist_is_reported(
    store: ScriptedNode, option: tuple[str, ...]
) -> None:
    result = run_command("cp", *option, "cta.jpg", "photos/", url=store.url)
    assert (result.exit_code, result.stderr) == (3, "There is no cta.jpg on this machine.\n")


def test_a_folder_that_does_not_exist_cannot_be_copied(store: ScriptedNode) -> None:
    """A script with a typing error would take the copy for done."""
    store.fill({"dir/a": b"1"})
    assert run_command("cp", "-r", "photos/dri/", "./back", url=store.url).exit_code == 3


@pytest.mark.long
def test_file_named_like_a_folder_is_not_silently_skipped(
    store: ScriptedNode,
) -> None:
    store.fill({"dir": b"0", "dir/a": b"1"})
    result = run_command("cp", "-r", "photos/dir", "./back", url=store.url)
    assert result.exit_code == 1
    assert "photos/dir: A folder has the same name" in result.output
    assert Path("back/a").read_text() == "1"
    assert run_command("rm", "-r", "--yes", "photos/dir", url=store.url).exit_code == 0
    assert store.files() == {}


@pytest.mark.parametrize("target", ["out/", "out/copy"])
def test_a_local_folder_that_looks_like_a_bucket_is_explained(
    store: ScriptedNode, target: str
) -> None:
    make(out__a="1")
    store.fill({"x": b"1"})
    result = run_command("cp", "photos/x", target, url=store.url)
    assert result.exit_code == 3
    assert "The folder on this machine is ./out." in result.stderr


def test_the_standard_input_needs_a_name(store: ScriptedNode) -> None:
    """Otherwise the copy would be called `-`, and nobody would look for it there."""
    result = run_command("cp", "-", "photos/", url=store.url, input=b"1")
    assert result.exit_code == 2
    assert "The standard input has no name" in result.stderr
