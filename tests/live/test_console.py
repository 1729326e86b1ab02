"""The console in a real browser, with real nodes behind it."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import pytest_twisted

from tests.support.browser import Browser
from tests.support.processes import Cluster, until

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("chromium"),
]

HOSTILE = (
    "<img src=x onerror=alert(1)>",
    "a//b",
    "../x",
    "a/../b",
    "slash/",
    "slash/in it",
    "%2F",
    "100%",
    "line\nbreak",
    "#hash?query=1&more",
    "ä" * 512,
    "שלום.txt",
    "evil\u202egpj.exe",
    "same",
    "same/below",
    "/",
)
LOCK = """(getEntry => {
  const readEntries = (done, fail) => fail(new DOMException("no"));
  DataTransferItem.prototype.webkitGetAsEntry = function () {
    const entry = getEntry.call(this);
    const {name, fullPath} = entry;
    return name === "locked" ? {fullPath, createReader: () => ({readEntries})} : entry;
  };
})(DataTransferItem.prototype.webkitGetAsEntry)"""
"""Lets the browser fail to read folders with the name "locked"."""

SOON_S = 60.0

PAGE_BYTES_MAX = 60_000


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    running = Cluster(tmp_path_factory.mktemp("files"))
    try:
        await running.start()
        yield running
    finally:
        await running.close()


def row(name: str) -> str:
    """Return the selector of a row in the list."""
    return f"[data-name={json.dumps(name)}]"


def compact(names: tuple[str, ...]) -> str:
    """Return names as a browser writes them in JSON."""
    return json.dumps(names, ensure_ascii=False, separators=(",", ":"))


class Files:
    """The Files page in a browser, and a bucket that it shows."""

    def __init__(self, cluster: Cluster, browser: Browser, bucket: str) -> None:
        self.cluster, self.bucket = cluster, bucket
        self.page = browser.open("about:blank")

    async def ask(self, method: str, key: str | None = None, body: bytes = b"", **more: str) -> Any:
        """Send a request for a file, or for the bucket if there is no key."""
        path = f"/v1/buckets/{self.bucket}"
        path += "" if key is None else f"/objects/{quote(key, safe='')}"
        headers = {f"X-Dynamo-{name.title()}": value for name, value in more.items()}
        return await self.cluster.ask("n2", method, path, body, headers)

    async def keys(self) -> list[str]:
        told = (await self.ask("GET", "")).json()
        return [found["key"] for found in told["objects"]]

    def open(self, key: str = "") -> None:
        """Show a file, or the bucket, and wait until the list is here."""
        # The address of a file never ends with a slash, so the last one of its name is escaped.
        where = "/".join(quote(part, safe="") for part in key.split("/"))
        where = f"{where[:-1]}%2F" if key.endswith("/") else where
        self.page.go(f"{self.cluster['n1'].url}/#/files/{self.bucket}/{where}")
        self.page.wait("document.querySelector('.list tbody, .list .empty b')", SOON_S)

    def follow(self, name: str) -> None:
        """Follow the link of a row."""
        self.page.js(f"document.querySelector({json.dumps(row(name) + ' a')}).click()")

    def lists(self, *names: str) -> None:
        """Wait until the list has these names and no others."""
        shown = "[...document.querySelectorAll('.list [data-name]')].map(row => row.dataset.name)"
        self.page.wait(f"JSON.stringify({shown}) === {json.dumps(compact(names))}", SOON_S)

    def choose(self, *paths: Path) -> None:
        """Choose files as in the dialog of "Upload files"."""
        self.page.choose(*paths)

    def drop(self, *paths: Path) -> None:
        """Drop files and folders onto the list."""
        x, y = self.page.point(".list")
        data = {"items": [], "files": [str(path) for path in paths], "dragOperationsMask": 1}
        for kind in ("dragEnter", "dragOver", "drop"):
            self.page.call("Input.dispatchDragEvent", type=kind, x=x, y=y, data=data)

    def says(self, text: str) -> None:
        """Wait until the page shows a text."""
        self.page.wait_for_text(text, SOON_S)

    def press(self, text: str, within: str = "body") -> None:
        """Click the button that begins with a text."""
        self.page.click_button(text, within, SOON_S)


@pytest_twisted.async_yield_fixture
async def files(
    cluster: Cluster, browser: Browser, request: pytest.FixtureRequest
) -> AsyncIterator[Files]:
    """An empty bucket, and a tab. At the end the tab may not have had an error."""
    shown = Files(cluster, browser, request.node.name[:60])
    assert (await shown.ask("PUT")).status == 201
    yield shown
    expected = ("status of 404", "ERR_")
    errors = [e for e in shown.page.errors if not any(text in e for text in expected)]
    shown.page.close()
    assert errors == []


@pytest_twisted.ensureDeferred
async def test_folders_are_opened_and_left_again(files: Files) -> None:
    for key in ("readme.txt", "2026/march/tide.txt", "2026/pier.txt"):
        await files.ask("PUT", key, b"about " + key.encode())
    files.open()
    files.lists("2026/", "readme.txt")
    files.follow("2026/")
    files.lists("2026/march/", "2026/pier.txt")
    files.follow("2026/pier.txt")
    files.says("about 2026/pier.txt")
    files.page.js("[...document.querySelectorAll('.crumbs a')].at(-2).click()")
    files.lists("2026/", "readme.txt")
    assert not files.page.js("document.querySelector('.details')")


@pytest_twisted.ensureDeferred
async def test_uploaded_files_and_folders_round_trip(files: Files, tmp_path: Path) -> None:
    large = bytes(range(256)) * 8000
    (tmp_path / "trip" / "day 1").mkdir(parents=True)
    (tmp_path / "trip" / "day 1" / "<b>.txt").write_text("hello")
    (tmp_path / "large.bin").write_bytes(large)
    files.open()
    files.choose(tmp_path / "large.bin")
    files.says("Uploaded 1 file")
    files.drop(tmp_path / "trip")
    files.page.wait("document.querySelector('[data-name=\"trip/\"]')", SOON_S)
    assert await files.keys() == ["large.bin", "trip/day 1/<b>.txt"]

    saved = tmp_path / "saved"
    files.page.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(saved))
    files.follow("large.bin")
    files.page.click(".details a[download]")

    async def look() -> bool:
        path = saved / "large.bin"
        return path.exists() and path.read_bytes() == large

    await until(look, "the browser saves the file")


@pytest_twisted.ensureDeferred
async def test_a_folder_that_cannot_be_read_is_reported_and_blocks_no_other(
    files: Files, tmp_path: Path
) -> None:
    for name in ("locked", "open"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "a.txt").write_text("a")
    files.open()
    files.page.js(LOCK)
    files.drop(tmp_path / "locked", tmp_path / "open")
    files.says("1 file failed.")
    assert "locked/ This file cannot be read." in files.page.text(".tasks .bad li")
    files.lists("open/")


@pytest_twisted.ensureDeferred
async def test_overwrite_requires_confirmation(files: Files, tmp_path: Path) -> None:
    await files.ask("PUT", "note.txt", b"stored")
    (tmp_path / "note.txt").write_text("mine")
    files.open()
    files.choose(tmp_path / "note.txt")
    files.says("note.txt exists already.")
    assert files.page.text(".tasks h2") == "Nothing uploaded"
    assert (await files.ask("GET", "note.txt")).body == b"stored"
    files.press("Replace it")
    files.says("Uploaded 1 file")
    assert (await files.ask("GET", "note.txt")).body == b"mine"


@pytest_twisted.ensureDeferred
async def test_hostile_names_are_shown_as_text_and_lead_to_their_files(files: Files) -> None:
    for key in HOSTILE:
        assert (await files.ask("PUT", key, b"about " + key.encode())).status == 200
    for key in HOSTILE:
        files.open(key)
        files.page.wait("document.querySelector('.details pre')", SOON_S)
        assert files.page.js("document.querySelector('.details pre').textContent") == f"about {key}"
        assert not files.page.js("document.querySelector('img[src=x]')")
        assert files.page.js("document.documentElement.scrollWidth <= innerWidth")
        files.press("Delete", ".details")
        files.press("Delete", "dialog")
        files.page.wait("!document.querySelector('.details')", SOON_S)

    async def all_deleted() -> bool:
        return await files.keys() == []

    await until(all_deleted, "all files are deleted")


@pytest_twisted.ensureDeferred
async def test_deleting_a_dot_segment_key_does_not_delete_its_bucket(
    files: Files,
) -> None:
    """A browser turns `DELETE /v1/buckets/B/objects/..` into `DELETE /v1/buckets/B/`."""
    await files.ask("PUT", "..", b"up")
    files.open()
    files.page.js("document.querySelector('.list tbody input').click()")
    files.press("Delete", ".tools")
    files.press("Delete", "dialog")
    files.says("Browsers cannot request the name")
    files.page.go(f"{files.cluster['n1'].url}/?again#/where/{files.bucket}/..")
    files.says("Browsers cannot request the name")
    assert await files.keys() == [".."]


@pytest_twisted.ensureDeferred
async def test_a_whole_folder_is_deleted_and_nothing_else(files: Files) -> None:
    for key in ("old/a", "old/b/c", "older", "new"):
        await files.ask("PUT", key)
    files.open()
    files.page.js("document.querySelector('[data-name=\"old/\"] input').click()")
    files.press("Delete", ".tools")
    files.press("Delete", "dialog")
    files.says("Deleted 2 files")
    assert await files.keys() == ["new", "older"]


@pytest_twisted.ensureDeferred
async def test_the_open_folder_shows_what_others_store(files: Files) -> None:
    files.open()
    files.lists()
    await files.ask("PUT", "from a colleague", b"hello")
    files.lists("from a colleague")


@pytest_twisted.ensureDeferred
async def test_user_chooses_between_two_siblings(files: Files) -> None:
    missing = await files.ask("GET", "plan.txt")
    for text in (b"at nine", b"at ten"):
        await files.ask("PUT", "plan.txt", text, context=missing.headers["x-dynamo-context"])
    assert (await files.ask("GET", "plan.txt")).status == 409
    files.open("plan.txt")
    files.says("at nine")
    files.says("at ten")
    files.page.js(
        "[...document.querySelectorAll('.versions article')]"
        ".find(shown => shown.innerText.includes('at nine')).querySelector('button').click()"
    )
    files.page.wait("document.querySelector('.details dl')", SOON_S)
    kept = await files.ask("GET", "plan.txt")
    assert (kept.status, kept.body) == (200, b"at nine")
    files.page.errors[:] = [error for error in files.page.errors if "status of 409" not in error]


@pytest_twisted.ensureDeferred
async def test_every_background_task_has_a_display_name(files: Files) -> None:
    files.page.go(f"{files.cluster['n1'].url}/#/node/n1")
    files.page.wait("document.querySelectorAll('.work th[scope=row]').length > 9", SOON_S)
    names = "[...document.querySelectorAll('.work th[scope=row]')].map(name => name.innerText)"
    assert [name for name in files.page.js(names) if " " not in name] == []


def test_on_a_slow_line_the_first_page_shows_the_ring(cluster: Cluster, browser: Browser) -> None:
    page = browser.open("about:blank")
    line = {"latency": 100, "downloadThroughput": 125_000, "uploadThroughput": 125_000}
    page.call("Network.emulateNetworkConditions", offline=False, **line)
    page.go(f"{cluster['n1'].url}/")
    assert page.wait("document.querySelector('.ring .place')", SOON_S)
    page.close()


# The rest kills nodes, so it comes last.


@pytest_twisted.ensureDeferred
async def test_the_pages_show_a_killed_node_and_who_keeps_its_replicas(
    files: Files, browser: Browser
) -> None:
    cluster, page = files.cluster, browser.open(f"{files.cluster['n1'].url}/")
    page.wait("document.querySelector('h1')?.innerText === 'Healthy'", SOON_S)
    page.wait("document.querySelectorAll('.nodes tbody tr').length === 3", SOON_S)
    sizes = [size for url, size in page.loaded_bytes.items() if "/v1/" not in url]
    assert 10_000 < sum(sizes) < PAGE_BYTES_MAX

    cluster["n3"].kill()
    await cluster.sees("n1", "n3", "dead")
    page.wait("document.querySelector('h1').innerText.startsWith('n3 is down.')")
    await files.ask("PUT", "late.txt", b"written without n3")
    files.open("late.txt")
    files.page.wait("/n3 is down; n[12] holds/.test(document.body.innerText)", SOON_S)

    cluster["n1"].kill()
    page.wait("document.querySelector('[role=alert]')")
    assert "n1 is not responding." in page.text("[role=alert]")
    other = page.js("document.querySelector('[role=alert] a').href")
    assert other.startswith(cluster["n2"].url)
