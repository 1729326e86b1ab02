"""Uploads, deletes and searches in a folder's list, while a second client changes it."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.browser.old_files import Store, click_twice, forget_refusals, prepare, visit
from tests.browser.test_file_jobs import limit_upload
from tests.browser.test_files import ROWS
from tests.browser.test_protection import fill, press
from tests.support.browser import Browser, Page

FOCUSED_ROW = "document.activeElement.closest('tr')?.dataset.name"
FIELD = "document.querySelector('.list [type=search]')"
SMALL_PAGES = """(real => window.fetch = (path, options) =>
  real(path.replace(/(prefix=paged.*limit=)200/, "$12"), options))(fetch)"""
SMALL_PARTS = """(real => window.fetch = async (path, options) => {
  const response = await real(path, options);
  if (path !== "v1/limits") return response;
  return Response.json({...await response.json(), max_request_bytes: 5 * 2 ** 20});
})(fetch)"""
FAULTS = """(real => window.fetch = async (path, options) => {
  const isAffected = options.method === "DELETE" || path.includes("late%2F&start_after");
  if (window.isDown && isAffected) return Response.json({}, {status: 503});
  const isDenied = path.includes("/objects/unread/") && (
    options.method !== "DELETE" || "If-Match" in options.headers);
  return isDenied ? Response.json({code: "access_denied"}, {status: 403}) : real(path, options);
})(fetch)"""
"""While `isDown`, fails deletes and the listing of `late/`. Denies reads of `unread/`."""

LOSE_RESPONSE = """(send => XMLHttpRequest.prototype.send = function (body) {
  XMLHttpRequest.prototype.send = send;
  send.call(Object.defineProperty(this, "status", {value: 0}), body);
})(XMLHttpRequest.prototype.send), null"""
MIGRATING = """(real => window.fetch = async (path, options) => {
  const response = await real(path, options);
  if (path !== "v1/buckets") return response;
  const {buckets} = await response.json();
  return Response.json({buckets: buckets.map(b => ({...b, migrating: b.name === "arriving"}))});
})(fetch)"""


@pytest.fixture(scope="module")
def store() -> Iterator[Store]:
    served = Store()
    served.open()
    yield served
    served.close()


@pytest.fixture(scope="module")
def page(browser: Browser, store: Store) -> Iterator[Page]:
    opened = prepare(browser.open(f"{store.url}#/files/"))
    opened.js(SMALL_PAGES)
    opened.js(SMALL_PARTS)
    opened.js(FAULTS)
    yield opened
    forget_refusals(opened)
    opened.close()
    assert opened.errors == []


@pytest.mark.parametrize(
    ("bucket", "size"),
    [("strict", 500_000), ("sloppy", 500_000), ("strict", 6 << 20), ("sloppy", 6 << 20)],
)
def test_a_slow_upload_asks_about_a_file_that_appears(
    store: Store, page: Page, tmp_path: Path, bucket: str, size: int
) -> None:
    key = f"{size}/item"
    (path := tmp_path / "item").write_text("m" * size)
    visit(page, f"{bucket}/{size}/")
    limit_upload(page, 20_000)
    page.choose(path)
    page.wait("document.querySelector('.tasks progress')?.value > 0")
    store.write(bucket, key, "theirs")
    if (bucket, size) != ("sloppy", 500_000):  # Only this upload must notice it under way.
        limit_upload(page, -1)
    page.wait_for_text("Somebody has written it meanwhile.")
    limit_upload(page, -1)
    store.write(bucket, key, "their second")
    click_twice(page, "Replace it", ".tasks")
    page.wait_for_text("The stored file has 12 B")
    assert store.read(bucket, key) == ["their second"]
    click_twice(page, "Replace it", ".tasks")
    page.wait_for_text("Uploaded 1 file")
    assert store.read(bucket, key) == ["m" * size]
    assert sum(f"{bucket}/parts/{key}" in url and "part=1" in url for url in page.requested) <= 1
    click_twice(page, "Close", ".tasks")


@pytest.mark.parametrize("failing", [0, 1])
def test_an_upload_survives_a_failed_request(
    store: Store, page: Page, tmp_path: Path, failing: int
) -> None:
    (path := tmp_path / "item").write_text("mine")
    visit(page, f"split/{failing}/")
    page.js(f"tap.failing = {failing}")
    page.choose(path)
    page.wait("tap.writes")
    assert (page.js("tap.hasFailed"), store.read("split", f"{failing}/item")) == (True, ["mine"])


def test_a_quota_refuses_an_upload_in_the_words_of_the_console(
    store: Store, page: Page, tmp_path: Path
) -> None:
    store.call("PUT", "small", {"max_bytes": 2000})
    (path := tmp_path / "item").write_bytes(bytes(3000))
    page.js("dispatchEvent(new Event('focus')), settle()")
    visit(page, "small/")
    page.choose(path)
    page.wait_for_text("would exceed the bucket's size limit of 2.0 kB.")
    click_twice(page, "Close", ".tasks")


def test_a_delete_asks_again_until_it_says_what_it_does(store: Store, page: Page) -> None:
    store.call("PUT", "paused", {"conflicts": "latest"})
    store.call("PUT", "paused/settings", {"versioning": "on"})
    for key in ("a", "in/b", "z"):
        store.write("paused", key, "one")
    visit(page, "paused/")
    for name in ("a", "in/"):
        press(page, f"[data-name='{name}'] input")
    click_twice(page, "Delete…", ".selection")
    assert "you can restore them" in page.text("dialog")
    for change, text in (
        (("paused/settings", {"versioning": "paused"}), "This cannot be undone."),
        (("paused/objects/a", b"longer"), "a 6 B"),
        (("paused/objects/in/c", b"new"), "in/ 2 files"),
    ):
        store.call("PUT", *change)
        click_twice(page, "Delete", "dialog")
        assert (text in page.text("dialog"), page.js("tap.writes")) == (True, 0)
    store.write("paused", "in/d", "one")  # A folder in use asks only once.
    click_twice(page, "Delete", "dialog")
    page.wait(f"{ROWS}.join() === 'z' && {FOCUSED_ROW} === 'z'")


def ask_to_delete(page: Page, *names: str) -> None:
    for name in names:
        press(page, f"[data-name='{name}'] input")
    click_twice(page, "Delete…", ".selection")


@pytest.mark.parametrize(
    ("bucket", "folder", "chosen"),
    [
        ("strict", "two/", ["in/a", "in/b"]),
        ("strict", "unread/", ["in/a", "in/b"]),
        ("sloppy", "one/", ["in/a"]),
        ("sloppy", "whole/", ["in/"]),
        ("sloppy", "waiting/", ["in/", "late/"]),
        ("split", "two/", ["in/a", "in/b"]),
    ],
)
def test_a_delete_that_waits_out_a_failure_spares_a_newer_file(
    store: Store, page: Page, bucket: str, folder: str, chosen: list[str]
) -> None:
    keys = [f"{folder}in/a", f"{folder}in/b"]
    for key in keys:
        context = store.read_context(bucket, key)
        store.write(bucket, key, "old")
        if bucket == "split":
            store.write(bucket, key, "sibling", context)
    store.write(bucket, f"{folder}late/c", "old")
    visit(page, f"{bucket}/{folder}{'' if 'in/' in chosen else 'in/'}")
    ask_to_delete(page, *(folder + name for name in chosen))
    page.js("window.isDown = true")
    click_twice(page, "Delete", "dialog")
    page.wait_for_text("The queue is paused")
    store.write(bucket, keys[0], "theirs")
    page.js("isDown = false, document.querySelector('.tasks .notice button')?.click()")
    page.wait("document.querySelector('.tasks .bad') && !document.querySelector('.tasks progress')")
    assert "Somebody has written this file meanwhile" in page.text(".tasks .bad")
    other = ["old"] if chosen == ["in/a"] else []
    assert [store.read(bucket, key) for key in keys] == [["theirs"], other]
    page.js("document.querySelectorAll('.tasks [aria-label=Close]').forEach(each => each.click())")
    page.wait("!document.querySelector('.tasks section')")


def test_a_selected_file_is_checked_after_it_has_left_the_page(store: Store, page: Page) -> None:
    for name in "bc":
        store.write("sloppy", f"paged/{name}", "one")
    visit(page, "sloppy/paged/")
    ask_to_delete(page, "paged/c")
    store.write("sloppy", "paged/a", "one")  # Any earlier, a refresh could drop the selection.
    store.write("sloppy", "paged/c", "theirs")
    click_twice(page, "Delete", "dialog")
    assert ("paged/c 6 B" in page.text("dialog"), page.js("tap.writes")) == (True, 0)


def test_an_upload_whose_response_is_lost_blames_nobody(page: Page, tmp_path: Path) -> None:
    (path := tmp_path / "item").write_text("mine")
    visit(page, "sloppy/lost/")
    page.js(LOSE_RESPONSE)
    page.choose(path)
    page.wait_for_text("It may be your own upload")
    assert [word for word in ("Somebody", "Nothing") if word in page.text(".tasks")] == []
    click_twice(page, "Keep the stored", ".tasks")


def test_the_last_page_is_found_and_deleted(store: Store, page: Page) -> None:
    for name in ("a", "b", "last.txt"):
        store.write("strict", f"paged/{name}", "one")
    page.js("document.querySelector('.search input').focus()")
    page.write("Last")
    page.press("Enter")
    press(page, ".found-files a")
    press(page, ".where a[href*=files]")
    page.wait(f"{ROWS}.join() === 'paged/last.txt' && document.querySelector('.details pre')")

    visit(page, "strict/paged/")
    click_twice(page, "Next", ".pager")
    press(page, "[data-name='paged/last.txt'] a")
    click_twice(page, "Delete…", ".details")
    click_twice(page, "Delete", "dialog")
    page.wait(f"{ROWS}.join() === 'paged/a,paged/b' && {FOCUSED_ROW} === 'paged/b'")


def test_the_search_field_keeps_letters_that_are_typed_while_it_searches(page: Page) -> None:
    visit(page, "strict/")
    # The second letter comes after the search has begun, and before the page shows that.
    page.js(f"""(real => window.fetch = (path, options) => {{
        if (path.includes("objects?prefix=x&")) document.execCommand("insertText", false, "y");
        return real(path, options);
    }})(fetch), {FIELD}.focus()""")
    page.write("x")
    page.wait_for_text("begins with “xy”")
    assert "Upper and lower case must match." in page.text(".list")


def test_one_file_moves_to_another_bucket_but_not_to_dots(store: Store, page: Page) -> None:
    headers = {"Content-Type": 'text/plain;name="ü"', "X-Dynamo-Meta-By": "=?UTF-8?B?SsO8cmc=?="}
    store.write("kept", "one/item", "one", headers)
    visit(page, "kept/one/item")
    properties = page.js("document.querySelector('.details dl').textContent")
    assert ('name="ü"' in properties, "Jürg" in properties) == (True, True)
    click_twice(page, "Move…", ".details")
    fill(page, name="../up.txt")
    assert "Dots do not" in page.text("dialog")
    options = "[...document.querySelectorAll('dialog option')]"
    bucket = page.js(f"{options}.find(each => each.text === {json.dumps('split')}).value")
    fill(page, name="one/", bucket=bucket)
    click_twice(page, "Move", "dialog")
    page.wait_for_text("Moved 1 file")
    assert (store.read("kept", "one/item"), store.read("split", "one/item")) == ([], ["one"])


def test_a_bucket_that_is_being_migrated_offers_no_change(store: Store, page: Page) -> None:
    store.call("PUT", "arriving")
    store.write("arriving", "item", "one")
    page.js(MIGRATING)
    page.js("dispatchEvent(new Event('focus')), settle()")
    visit(page, "arriving/item")
    assert "while this bucket is being migrated" in page.text(".list")
    offered = page.text(".head") + page.text(".details")
    assert [word for word in ("Upload", "Rename", "Delete", "Add tags") if word in offered] == []
