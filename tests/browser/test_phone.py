"""On a phone, no page breaks a name within a word, unless the word is longer than its line."""

import json

import pytest_twisted

from tests.support.balancers import TOKEN
from tests.support.browser import Page
from tests.support.fake_cluster import MadeUpCluster
from tests.support.processes import Cluster

WIDTH = 375
BUCKET = "documentation"

BROKEN_WORDS = """(() => {
  for (const details of document.querySelectorAll("main details:not(.menu)")) details.open = true;
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  const range = new Range(), broken = [];
  while (texts.nextNode()) {
    if (texts.currentNode.parentElement.closest("pre, .command, .unseen")) continue;
    for (const word of texts.currentNode.data.matchAll(/\\b\\w{2,14}\\b/g)) {
      range.setStart(texts.currentNode, word.index);
      range.setEnd(texts.currentNode, word.index + word[0].length);
      if (new Set([...range.getClientRects()].map(box => box.top)).size > 1) broken.push(word[0]);
    }
  }
  return broken;
})()"""


def check_page(page: Page, path: str, text: str) -> None:
    page.js(f"location.hash = '#/{path}'")
    page.wait_for_text(text)
    assert page.js(BROKEN_WORDS) == [], path
    assert page.js("document.documentElement.scrollWidth") == WIDTH, path


def test_the_names_of_nodes_stay_whole(show):
    cluster = MadeUpCluster(["frankfurt01", "amsterdam02", "copenhagen03", "stockholm04"])
    cluster.kill("copenhagen03")
    page = show(cluster, width=WIDTH)
    check_page(page, "", "copenhagen03 is down")
    check_page(page, "node/frankfurt01", "Background work")
    check_page(page, "activity", "it does not respond")
    check_page(page, "where/photos/harbour.jpg", "3.4 MB")


@pytest_twisted.ensureDeferred
async def test_the_names_of_keys_buckets_and_files_stay_whole(tmp_path, browser):
    settings = {"access": "keys", "cluster": {"admin_token": TOKEN}}
    cluster = Cluster(tmp_path, ["n1"], settings, token=TOKEN)
    page = browser.open("about:blank", width=WIDTH)
    try:
        await cluster.start()
        for method, path, body in (
            ("POST", "keys", {"id": "owner", "secret": "a-long-secret", "name": "administration"}),
            ("POST", "keys", {"name": "mobile application"}),
            ("PUT", f"buckets/{BUCKET}", {"public": "list"}),
            ("PUT", f"buckets/{BUCKET}/keys/owner", {"right": "owner"}),
            ("PUT", f"buckets/{BUCKET}/objects/presentation.txt", {}),
            ("PUT", f"buckets/{BUCKET}/objects/photographs/a.txt", {}),
            ("PUT", "buckets/correspondence", {}),
            ("DELETE", "buckets/correspondence?recursive=true", {}),
        ):
            credential = "owner.a-long-secret" if "/objects/" in path else TOKEN
            headers = {"Authorization": f"Bearer {credential}"}
            response = await cluster.ask(
                "n1", method, f"/v1/{path}", json.dumps(body).encode(), headers
            )
            assert response.status < 300, response.body
        page.go(f"{cluster.url_for('n1')}/#/files/")
        page.wait("document.querySelector('.login input')")
        for name, value in (("username", "owner"), ("password", "a-long-secret"), ("token", TOKEN)):
            page.js(f"document.querySelector('.login [name={name}]').value = {value!r}")
        page.js("document.querySelector('.login').requestSubmit()")
        check_page(page, "files/", "correspondence")
        check_page(page, f"files/{BUCKET}/", "photographs")
        account = "document.querySelector('.visitor .cut')"
        assert page.js(f"{account}.scrollWidth - {account}.clientWidth") == 0
        check_page(page, f"files/{BUCKET}/presentation.txt", "Rename")
        page.click_button("Share")
        page.wait_for_text("Copy link")
        assert page.js("document.querySelector('dialog code').clientHeight") < 40  # One line.
        page.click_button("Close", "dialog")
        check_page(page, f"settings/{BUCKET}", "administration")
        check_page(page, "keys", "mobile application")
        check_page(page, "keys/owner", "Revoke")
        check_page(page, "audit", "correspondence")
    finally:
        page.close()
        await cluster.close()
