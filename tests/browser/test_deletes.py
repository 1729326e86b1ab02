"""The console deletes selections and folders in batches, with a result for each file."""

import json

from tests.browser.conftest import Open
from tests.browser.test_protection import answer, press
from tests.support.browser import Page
from tests.support.served_cluster import ServedCluster

KEYS = ("a", "b", "in/c", "in/d", "in/deep/e")

INTERCEPT = """window.sent = [], (real => window.fetch = (path, options) => {
  if (options.method !== "DELETE") return real(path, options);
  sent.push(path.replace("v1/buckets/b/objects", ""));
  return options.body ? (%s)(() => real(path, options)) : real(path, options);
})(fetch)"""
"""Records the deletes, and passes each bulk request to a function that may send it."""

AS_REFUSING_PROXY = """async () => new Response("", {status: 405})"""
HOLD_RESPONSE = """async send => {
  const response = await send();
  await new Promise(resolve => (window.release = resolve));
  return %s;
}"""


def open_files(show: Open, bulk_request: str, *keys: str) -> tuple[ServedCluster, Page]:
    cluster = ServedCluster(1)
    for key in keys:
        cluster.put(key, b"text")
    page = show(cluster, "files/b/")
    page.js(INTERCEPT % bulk_request)
    return cluster, page


def delete_all(page: Page) -> None:
    press(page, ".file-table thead input")
    page.click_button("Delete", ".selection")
    answer(page, "Delete")


def list_keys(cluster: ServedCluster) -> list[str]:
    with cluster:
        return [file["key"] for file in cluster.ask("/v1/buckets/b/objects")["objects"]]


def test_files_and_folders_are_deleted_in_batches(show: Open) -> None:
    many_keys = [f"many/{number:03}" for number in range(101)]
    cluster, page = open_files(show, "send => send()", *KEYS, *many_keys)
    delete_all(page)
    page.wait_for_text("Deleted 106 files")
    assert sorted(page.js("sent")) == ["", "", "", "/many/100"]
    assert list_keys(cluster) == []


def test_single_deletes_follow_a_bulk_request_that_a_proxy_refuses(show: Open) -> None:
    cluster, page = open_files(show, AS_REFUSING_PROXY, *KEYS)
    delete_all(page)
    page.wait_for_text("Deleted 5 files")
    assert list_keys(cluster) == []


def test_a_file_that_fails_is_named_and_the_others_are_deleted(show: Open) -> None:
    """The single request for `..` fails in the browser."""
    outcomes = {"deleted": ["a", "b"], "failed": [{"key": "..", "error": {"status": 503}}]}
    bulk_request = f"async () => Response.json({json.dumps(outcomes)})"
    _, page = open_files(show, bulk_request, "..", "a", "b")
    delete_all(page)
    page.wait_for_text("Deleted 2 files")
    assert "1 file failed. .. Browsers cannot request" in " ".join(page.text(".tasks").split())
    assert page.js("sent") == [""]


def test_a_write_after_a_lost_response_is_not_deleted(show: Open) -> None:
    cluster, page = open_files(show, HOLD_RESPONSE % "Promise.reject(new TypeError())", "a", "b")
    delete_all(page)
    page.wait("Boolean(window.release)")
    with cluster:
        cluster.put("a", b"newer")
    page.js("release()")
    page.wait_for_text("Deleted 1 file")
    assert "Somebody has written this file meanwhile" in page.text(".tasks .bad")
    page.errors[:] = [error for error in page.errors if "status of 404" not in error]
    assert sorted(page.js("sent")) == ["", "/b"]
    assert list_keys(cluster) == ["a"]


def test_a_cancelled_batch_counts_the_files_that_are_gone(show: Open) -> None:
    cluster, page = open_files(show, HOLD_RESPONSE % "response", "a", "b")
    delete_all(page)
    page.wait("Boolean(window.release)")
    page.click_button("Cancel", ".tasks")
    page.js("release()")
    page.wait_for_text("Deleted 2 files")
    assert list_keys(cluster) == []
