"""Large uploads, copies, renames, version deletes and sizes, on a real node and a narrow screen."""

import json
import os
import re
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

import pytest
import pytest_twisted

from tests.browser.test_pages import HOSTILE
from tests.browser.test_protection import (
    AS_OWNER,
    SECRET,
    WIDTH,
    answer,
    expect,
    fill,
    press,
    put,
)
from tests.live.test_console_keys import ask
from tests.support.balancers import TOKEN
from tests.support.browser import Browser, Page
from tests.support.processes import Cluster, until

REQUEST_BYTES = 5 << 20
NAME = f"{HOSTILE} #?%2F\u202e\n{'ä' * 60}.txt"
IS_REFUSED = "document.querySelector('dialog .main').disabled"

SMALL_PAGES = """(real => window.fetch = (path, options) =>
  real(path.replace(/&limit=1000?$/, "&limit=2"), options))(fetch)"""

STALLED_SECOND_PAGE = """(real => window.fetch = (path, options) => (/start_after=[^&]/.test(path)
  ? new Promise((_, fail) => (options.signal.onabort = fail)) : real(path, options)))(fetch)"""

RECORD_TIMEOUTS = """window.timeouts = [], (real => window.setTimeout = (call, ms) =>
  (timeouts.push(ms), real(call, ms)))(setTimeout)"""

HIDDEN_LIMITS = """(real => window.fetch = async (path, options) =>
  path === "v1/limits" ? Response.json({}, {status: 403}) : real(path, options))(fetch)"""


class Bucket:
    """A bucket, and a tab that can show it."""

    def __init__(self, node: Cluster, page: Page, name: str) -> None:
        self.node = node
        self.page = page
        self.name = name

    async def ask(self, method: str, route: str, key: str = "", body: object = None) -> Any:
        path = f"buckets/{self.name}/{route}/{quote(key, safe='')}".rstrip("/")
        response = await ask(self.node, method, path, body, **AS_OWNER)
        assert response.status < 300, response.body
        return response

    async def store(self, *keys: str) -> None:
        """Store files whose content is their name."""
        for key in keys:
            await self.ask("PUT", "objects", key, key.encode())

    async def list_field(self, field: str, route: str, key: str = "") -> list[str]:
        return [entry[field] for entry in (await self.ask("GET", route, key)).json()[route]]

    async def read_files(self) -> dict[str, str]:
        keys = await self.list_field("key", "objects")
        return {key: (await self.ask("GET", "objects", key)).body.decode() for key in keys}

    def open(self, path: str = "", *, has_small_pages: bool = True) -> Page:
        """Log in with both credentials, so that the page must choose one for each route."""
        self.page.go(f"{self.node.url_for('n1')}/#/files/{self.name}/{quote(path)}")
        self.page.wait("document.querySelector('.login input')")
        fill(self.page, username="owner", password=SECRET, token=TOKEN)
        self.page.js("document.querySelector('.login').requestSubmit()")
        self.page.wait("document.querySelector('.list tbody, .list .empty b')")
        self.page.wait("document.querySelector('.card.bucket')")
        if has_small_pages:
            self.page.js(SMALL_PAGES)
        return self.page


@pytest_twisted.async_yield_fixture(scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    settings = {
        "access": "keys",
        "cluster": {"admin_token": TOKEN},
        "limits": {"max_object_bytes": REQUEST_BYTES},
    }
    cluster = Cluster(tmp_path_factory.mktemp("node"), ["n1"], settings, token=TOKEN)
    try:
        await cluster.start()
        assert (await ask(cluster, "POST", "keys", {"id": "owner", "secret": SECRET})).status == 201
        await put(cluster, "keys/owner/rights", {"right": "owner"})
        yield cluster
    finally:
        await cluster.close()


@pytest_twisted.async_yield_fixture
async def bucket(
    node: Cluster, browser: Browser, request: pytest.FixtureRequest
) -> AsyncIterator[Bucket]:
    name = request.node.name[:40]
    await put(node, f"buckets/{name}", {"conflicts": "latest"})
    page = browser.open("about:blank", width=WIDTH)
    yield Bucket(node, page, name)
    page.close()


def write_file(path: Path, size: int) -> Path:
    path.write_bytes(Random(size).randbytes(size))
    return path


def submit_name(page: Page, verb: str, within: str, **fields: str) -> None:
    page.click_button(verb, within)
    fill(page, **fields)
    expect(page, "will be")
    answer(page, verb)


def choose_from_menu(page: Page, text: str) -> None:
    press(page, ".tools summary")
    expect(page, text)
    page.click_button(text, ".tools")


@pytest_twisted.ensureDeferred
async def test_only_a_large_file_has_parts_and_only_a_failed_part_is_repeated(bucket, tmp_path):
    page = bucket.open()
    page.choose(write_file(tmp_path / "fits", REQUEST_BYTES))
    page.wait("document.querySelector('[data-name=fits]')")
    assert [url for url in page.requested if re.search("/(uploads|parts)/", url)] == []

    large = write_file(tmp_path / NAME, 3 * REQUEST_BYTES + 1)
    page.call("Network.setBlockedURLs", urls=["*&part=2", "*/healthz"])
    page.choose(large)
    expect(page, "Waiting: 1 file")
    assert 0.6 < page.js("document.querySelector('.tasks progress').value") < 0.7
    page.call("Network.setBlockedURLs", urls=["*/healthz"])
    page.click_button("Try now")
    page.wait("document.querySelectorAll('.list [data-name]').length === 2")
    sent_parts = Counter(re.findall(r"&part=(\d)", " ".join(page.requested)))
    assert sent_parts == {"1": 1, "2": 2, "3": 1, "4": 1}
    response = await bucket.ask("GET", "objects", NAME)
    assert response.body == large.read_bytes()
    assert response.headers["content-type"] == "text/plain"


@pytest_twisted.ensureDeferred
async def test_a_cancelled_upload_leaves_no_parts(bucket, tmp_path):
    page = bucket.open()
    page.call("Network.setBlockedURLs", urls=["*&part=1", "*/healthz"])
    page.choose(write_file(tmp_path / "large", REQUEST_BYTES + 1))
    page.wait_for_text("Waiting: 1 file")
    assert await bucket.list_field("key", "uploads") == ["large"]
    page.click_button("Cancel", ".tasks")

    async def is_aborted() -> bool:
        return await bucket.list_field("key", "uploads") == []

    await until(is_aborted, "the upload is aborted")
    assert await bucket.read_files() == {}


@pytest_twisted.ensureDeferred
async def test_an_oversized_file_is_refused_unsent_unless_the_limits_are_hidden(bucket, tmp_path):
    page = bucket.open()
    page.js("void Object.defineProperty(File.prototype, 'size', {value: 1e15})")
    page.choose(write_file(tmp_path / "huge", 1))
    expect(page, "This file has 1.0 PB, and the store takes at most")
    assert [url for url in page.requested if "huge" in url] == []
    page.js(HIDDEN_LIMITS)
    page.click_button("Retry")
    page.wait("document.querySelector('[data-name=huge]')")


@pytest_twisted.ensureDeferred
async def test_abandoned_uploads_are_listed_and_removed(bucket):
    for key in (f"in/{NAME}", "in/b", "in/c", "outside"):
        await bucket.ask("POST", "uploads", key)
    page = bucket.open("in/")
    choose_from_menu(page, "Unfinished uploads")
    page.click_button("Show more", "dialog")
    expect(page, "in/c")
    page.click_button("Remove", "dialog")
    expect(page, "they have to start again")
    answer(page, "Remove the upload", dialogs_left=1)
    assert page.js("document.querySelectorAll('.unfinished li').length") == 2
    assert await bucket.list_field("key", "uploads") == ["in/b", "in/c", "outside"]


@pytest_twisted.ensureDeferred
async def test_a_file_is_copied_and_renamed_and_replaces_nothing_unasked(bucket):
    await put(bucket.node, "buckets/archive", {"conflicts": "siblings"})
    await bucket.store(NAME, "taken")
    page = bucket.open(NAME)
    submit_name(page, "Copy", ".details", bucket="1", name="2026/")
    page.wait_for_text("Copied 1 file")
    assert await Bucket(bucket.node, page, "archive").read_files() == {f"2026/{NAME}": NAME}

    page.click_button("Rename", ".details")
    expect(page, "Renaming is not atomic.")
    assert page.js(IS_REFUSED)
    fill(page, name="taken")
    answer(page, "Rename")
    expect(page, "taken exists already.")
    assert await bucket.read_files() == {NAME: NAME, "taken": "taken"}
    page.click_button("Replace it")
    page.wait_for_text("Renamed 1 file")
    assert await bucket.read_files() == {"taken": NAME}


@pytest_twisted.ensureDeferred
async def test_a_folder_is_renamed_but_never_into_itself(bucket):
    moves = {f"a/{name}": f"a/b/{name}" for name in ("", "../up", NAME, "x")}
    await bucket.store(*moves.values(), "a/b/b/x", "a/bc")
    page = bucket.open("a/")
    press(page, "[data-name='a/b/'] input")
    page.click_button("Rename", ".tools")
    page.write("typed")
    page.wait_for_text("/a/typed/")
    for name, reason in (
        ("a/b", "its present name"),
        ("a/..", "Dots do not"),
        ("a/b/.", "its present name"),
        ("a/b/c", "cannot go into itself"),
    ):
        fill(page, name=name)
        assert reason in page.text("dialog")
        assert page.js(IS_REFUSED)
    fill(page, name="a")
    answer(page, "Rename")
    expect(page, "Renamed 4 files")
    assert "a/b/b/x Its new name would be in the same folder" in page.text(".tasks .bad")
    assert await bucket.read_files() == {**moves, "a/b/b/x": "a/b/b/x", "a/bc": "a/bc"}


@pytest_twisted.ensureDeferred
async def test_a_successful_status_does_not_hide_an_unfinished_rename(bucket):
    await bucket.store("a", "b")
    page = bucket.open()
    for key, result, text in (
        ("a", {"source_deleted": False}, "so both files stay"),
        ("b", {"status": 507, "code": "bucket_full", "detail": "It is full."}, "size limit"),
    ):
        getter = f"{{get: () => ({json.dumps(result)})}}"
        page.js(f"void Object.defineProperty(XMLHttpRequest.prototype, 'response', {getter})")
        page.wait("!document.querySelector('.selection')")
        press(page, f"[data-name={key}] input")
        submit_name(page, "Rename", ".tools", name=f"new-{key}")
        expect(page, text)
        assert page.text(".tasks h2") == "Nothing renamed"


@pytest_twisted.ensureDeferred
async def test_a_version_is_deleted_unless_it_is_locked(bucket):
    await bucket.ask("PUT", "settings", body={"versioning": "on", "locks": True})
    old_id = (await bucket.ask("PUT", "objects", NAME, b"first draft")).json()["id"]
    await bucket.ask("PUT", "legal-hold", NAME, {"legal_hold": True})
    new_id = (await bucket.ask("PUT", "objects", NAME, b"second draft")).json()["id"]
    page = bucket.open(NAME)
    page.wait_for_text("second draft")
    expect(page, old_id)
    assert page.text(".history .current code") == new_id
    page.click_button("Delete", ".history")
    expect(page, "becomes the current one. This cannot be undone.")
    answer(page, "Delete for good")
    page.wait_for_text("first draft")
    page.click_button("Delete", ".history .current")
    page.click_button("Delete for good", "dialog")
    expect(page, "This version is locked, and was not deleted.")
    assert await bucket.list_field("id", "versions", NAME) == [old_id]

    await bucket.ask("PUT", "legal-hold", NAME, {"legal_hold": False})
    answer(page, "Delete for good")
    expect(page, "This file does not exist.")
    assert old_id not in page.text()


@pytest_twisted.ensureDeferred
async def test_an_old_version_stays_if_it_becomes_current_during_the_question(bucket):
    await bucket.ask("PUT", "settings", body={"versioning": "on"})
    await bucket.store(NAME, NAME)
    new_id, old_id = await bucket.list_field("id", "versions", NAME)
    page = bucket.open(NAME)
    expect(page, old_id)
    page.click_button("Delete", ".history li:not(.current)")
    expect(page, "The other versions stay as they are.")
    path = f"buckets/{bucket.name}/versions/{quote(NAME, safe='')}?version={new_id}"
    await ask(bucket.node, "DELETE", path, **AS_OWNER)
    page.click_button("Delete for good", "dialog")
    expect(page, "nothing of it remains")
    assert await bucket.list_field("id", "versions", NAME) == [old_id]


@pytest_twisted.ensureDeferred
async def test_the_size_of_a_folder_covers_all_pages_and_can_be_stopped(bucket):
    await bucket.ask("PUT", "settings", body={"versioning": "on"})
    await bucket.store("in/a", "in/a", "in/b", "in/deep/c", "in/gone", "inside")
    await bucket.ask("DELETE", "objects", "in/gone")
    page = bucket.open("in/")
    page.wait_for_text("Deleted here")
    choose_from_menu(page, "Folder size")
    headline = "document.querySelector('.effect b').innerText"
    page.wait(f"{headline} === '17 B in 3 files'")
    press(page, "dialog [name=versions]")
    page.wait(f"{headline} === '28 B in 3 files and 2 old versions'")
    expect(page, "old versions have 11 B")

    page.js(STALLED_SECOND_PAGE)
    press(page, "dialog [name=versions]")
    expect(page, "At least 8 B in 2 files")
    page.click_button("Stop", "dialog")
    page.wait_for_text("The count stopped before the end.")


@pytest_twisted.ensureDeferred
async def test_several_files_are_copied_and_moved_without_replacing_others(bucket):
    keys = ("a/a/x", "a/a/y", "a/x", "a/z", "z")
    await bucket.store(*keys)
    page = bucket.open("a/", has_small_pages=False)
    press(page, "thead input")
    page.click_button("Copy", ".tools")
    for name, reason in (("a", "present folder"), ("a/a/b", "into itself"), ("../b", "Dots do")):
        fill(page, name=name)
        assert reason in page.text("dialog")
        assert page.js(IS_REFUSED)
    fill(page, name="z")
    answer(page, "Copy")
    expect(page, "Copied 4 files")
    copies = {f"z/{key[2:]}": key for key in keys[:4]}
    assert await bucket.read_files() == {**copies, **{key: key for key in keys}}

    submit_name(page, "Move", ".tools", name="")
    expect(page, "Moved 2 files")
    expect(page, "z exists already.")
    assert "a/a/x Its new name would be among the selected" in page.text(".tasks .bad")
    kept = {key: key for key in ("a/a/x", "a/z", "z")}
    assert await bucket.read_files() == {**copies, **kept, "a/y": "a/a/y", "x": "a/x"}


@pytest_twisted.ensureDeferred
async def test_the_target_of_a_move_is_picked_without_typing(bucket):
    odd_folder = "to/line\nbreak/"
    await bucket.store("in/a", "in/b", "in/c", f"{odd_folder}x")
    page = bucket.open("in/", has_small_pages=False)
    first_row = "document.querySelector('.list tbody').getBoundingClientRect().top + scrollY"
    top = page.js(first_row)
    press(page, "[data-name='in/a'] input")
    press(page, "[data-name='in/b'] input")
    page.wait_for_text("2 selected")
    assert page.js(first_row) == top
    page.click_button("Move", ".selection")
    expect(page, "Choose a folder")
    assert not re.search("present folder|erasure", page.text("dialog"))
    for choice in ("↑ Up", "to/", "line"):
        page.click_button(choice, ".folder-picker")
    answer(page, "Move")
    expect(page, "Moved 2 files")

    press(page, "[data-name='in/c'] input")
    page.click_button("Rename", ".selection")
    page.click_button("↑ Up", ".folder-picker")
    answer(page, "Rename")
    expect(page, "Renamed 1 file")
    moved_keys = [odd_folder + name for name in "abx"]
    assert await bucket.list_field("key", "objects") == ["c", *moved_keys]


@pytest.mark.parametrize("user", ["owner", "anonymous"])
@pytest_twisted.ensureDeferred
async def test_a_download_has_the_name_of_the_file(bucket, tmp_path, user):
    bucket.name = user
    settings = {"public": "list"} if user == "anonymous" else {"conflicts": "latest"}
    await put(bucket.node, f"buckets/{bucket.name}", settings)
    headers = {**AS_OWNER, "Content-Disposition": 'attachment; filename="invoice.bat"'}
    path = f"buckets/{bucket.name}/objects/in/avatar.png"
    assert (await ask(bucket.node, "PUT", path, b"picture", **headers)).status == 200
    page = bucket.page
    if user == "anonymous":
        page.go(f"{bucket.node.url_for('n1')}/#/files/{bucket.name}/in/")
    else:
        bucket.open("in/")
    press(page, "[data-name='in/avatar.png'] a")
    page.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    press(page, ".details a[download]")
    page.wait_for_download()
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"avatar.png": "picture"}
    link = page.js("document.querySelector('.details a[download]').href")
    assert ("download_name" in link) == (user == "owner")


def limit_upload(page: Page, bytes_per_s: int) -> None:
    conditions = {"offline": False, "latency": 0, "downloadThroughput": -1}
    page.call("Network.emulateNetworkConditions", uploadThroughput=bytes_per_s, **conditions)


@pytest.mark.parametrize("parts", [1, 2])
@pytest_twisted.ensureDeferred
async def test_a_changing_file_fails(bucket, tmp_path, parts):
    page = bucket.open()
    path = write_file(tmp_path / "changing", parts * REQUEST_BYTES)
    os.utime(path, (1e9, 1e9))
    limit_upload(page, 50_000)
    page.choose(path)
    page.wait("document.querySelector('.tasks progress')?.value > 0")
    with path.open("r+b") as file:
        file.write(bytes(parts * REQUEST_BYTES))
    limit_upload(page, -1)
    expect(page, "It may have been moved or changed.")
    assert await bucket.list_field("key", "objects") == []
    assert await bucket.list_field("key", "uploads") == []


def test_a_proxy_gets_time_to_pass_on_an_upload(bucket, tmp_path):
    page = bucket.open()
    page.js(RECORD_TIMEOUTS)
    page.choose(write_file(tmp_path / "film", REQUEST_BYTES))
    page.wait_for_text("Uploaded 1 file")
    assert 60_000 + REQUEST_BYTES / 512 in page.js("timeouts")


@pytest_twisted.ensureDeferred
async def test_a_failed_change_of_period_leaves_no_link(bucket):
    await bucket.store("a")
    page = bucket.open("a")
    page.click_button("Share", ".details")
    page.wait_for_text("Copy link")
    page.call("Network.setBlockedURLs", urls=["*/v1/links"])
    page.press("ArrowDown")
    expect(page, "The node is not responding.")
    assert page.text(".share-link") == "…"
    page.call("Network.setBlockedURLs", urls=[])
    page.click_button("Try again", "dialog")
    page.wait("document.querySelector('.share-link').textContent.includes('Expires=86400')")
