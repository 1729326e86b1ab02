"""Each page of the console in a real browser: what it shows, on any screen and to anybody."""

import json
import re

import pytest

from tests.browser.conftest import Open
from tests.support.browser import Page
from tests.support.fake_cluster import MadeUpCluster
from tests.support.served_cluster import ServedCluster
from tests.support.sources import ROOT

PAGES = {
    "": "n3 is down. All data is still available.",
    "node/n1": "Background work",
    "node/n3": "Remove or replace…",
    "activity": "n3 is down: it does not respond.",
    "where/photos/harbour.jpg": "3.4 MB",
    "files/photos/": "harbour.jpg",
    "keys/DK1": "reads photos, writes photos/2026/, creates buckets",
    "api/put_bucket": "Conflict resolution: keep concurrent writes as",
    "login": "Enter an access key to work with files",
}
VISITORS = {"keys/DK1": "admin", "api/put_bucket": "nobody", "login": "nobody"}
"""The visitors of pages that are not for everybody."""

LAST_BUTTON_IS_FREE = """(button => {
  const {x, y, width, height} = button.getBoundingClientRect();
  return document.elementFromPoint(x + width / 2, y + height / 2) === button;
})([...document.querySelectorAll(".bucket button")].at(-1))"""

HOSTILE = "<img src=x onerror=alert(1)>"
USED = ("button", "link", "textbox", "searchbox", "combobox", "checkbox", "img", "menuitem")
CONTRAST = """(() => {
  const parts = colour => colour.match(/[\\d.]+/g).map(Number);
  const bright = ([r, g, b]) => {
    const linear = c => c <= 10 ? c / 255 / 12.92 : ((c / 255 + 0.055) / 1.055) ** 2.4;
    const [x, y, z] = [r, g, b].map(linear);
    return 0.2126 * x + 0.7152 * y + 0.0722 * z;
  };
  const behind = element => {
    for (; element; element = element.parentElement) {
      const colour = parts(getComputedStyle(element).backgroundColor);
      if (colour.length === 3 || colour[3] === 1) return colour;
    }
    return [255, 255, 255];
  };
  const poor = [];
  for (const element of document.querySelectorAll("body *")) {
    const texts = [...element.childNodes].filter(node => node.nodeType === 3);
    const text = texts.map(node => node.data).join("").trim();
    if (!text || element.closest("svg, :disabled, noscript, datalist")) continue;
    if (!element.checkVisibility()) continue;
    const style = getComputedStyle(element);
    const [a, b] = [bright(parts(style.color)), bright(behind(element))];
    const ratio = (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
    const large = parseFloat(style.fontSize) >= 18.66 && style.fontWeight >= 700;
    if (ratio < (large ? 3 : 4.5)) poor.push(`${ratio.toFixed(1)}: ${text.slice(0, 40)}`);
  }
  return poor;
})()"""


DRAFTS = [f"draft {number}" for number in range(1000, 1250)]


def node_with(bucket: str, *keys: str) -> ServedCluster:
    cluster = ServedCluster(1)
    cluster.fill(bucket, *keys)
    return cluster


def cluster_without_n3() -> MadeUpCluster:
    cluster = MadeUpCluster(5)
    cluster.tell_past()
    cluster.kill("n3")
    return cluster


@pytest.mark.parametrize("path", PAGES)
def test_page_is_readable_on_any_screen_and_contacts_only_its_node(show: Open, path: str) -> None:
    """WCAG AA asks for a contrast of 4.5 between text and background."""
    cluster = cluster_without_n3()
    cluster.visitor = VISITORS.get(path, "everybody")
    page = show(cluster, path)
    page.wait(f"document.body.innerText.includes({PAGES[path]!r})")
    for scheme in ("light", "dark"):
        page.prefer(color_scheme=scheme)
        colour = page.js("getComputedStyle(document.body).backgroundColor.match(/\\d+/g)")
        assert (sum(map(int, colour)) > 384) == (scheme == "light")
        assert page.js(CONTRAST) == []
    assert nameless(page) == []
    page.resize(400, 900)
    assert page.js("document.documentElement.scrollWidth") == 400
    assert page.requested
    own = page.js("location.origin")
    assert [url for url in page.requested if not url.startswith(own)] == []


def nameless(page: Page, more_than: int = 3) -> list[str]:
    """Return the roles of things that people can use and that have no name for screen readers."""
    nodes = page.call("Accessibility.getFullAXTree")["nodes"]
    used = [node for node in nodes if node.get("role", {}).get("value") in USED]
    assert len(used) > more_than
    return [node["role"]["value"] for node in used if not node.get("name", {}).get("value")]


def test_hostile_names_are_shown_as_text(show: Open) -> None:
    cluster = MadeUpCluster(["n1", "n2", HOSTILE, "a" * 200, "\u202eevil\n</svg><script>"])
    cluster.kill(HOSTILE)
    page = show(cluster)
    page.wait(f"document.querySelector('h1').innerText.startsWith({HOSTILE!r})")
    assert HOSTILE in page.text(".nodes")
    page.wait(f"document.querySelector('.happened').innerText.includes({HOSTILE!r})")
    page.click(".headline > button")
    page.wait(f"document.querySelector('dialog').innerText.includes('Remove {HOSTILE}')")
    assert no_markup(page)
    page.js(f"location.hash = '#/node/' + encodeURIComponent({HOSTILE!r}), true")
    page.wait("document.querySelector('.node-page')")
    assert HOSTILE in page.text("h1")
    page.js(f"location.hash = '#/where/b/' + encodeURIComponent({HOSTILE!r}), true")
    page.wait("document.querySelector('.holders')")
    assert HOSTILE in page.text("h1")
    assert no_markup(page)
    assert page.js("document.documentElement.scrollWidth <= innerWidth")


def no_markup(page: Page) -> bool:
    """Return True if no name has become an element of the page."""
    return bool(page.js("!document.querySelector('img[src=x], main script, header script')"))


def test_nodes_that_are_named_like_their_hosts_can_be_distinguished(show: Open) -> None:
    """This is what a node is called by default."""
    hosts = [f"storage-{number}.rack7.frankfurt.example.com" for number in range(8, 13)]
    page = show(MadeUpCluster(hosts))
    page.wait("document.querySelector('.ring .node text')")
    labels = page.js("[...document.querySelectorAll('.ring .node text')].map(t => t.textContent)")
    assert labels == ["…ge-8", "…ge-9", "…e-10", "…e-11", "…e-12"]
    page.resize(400, 900)
    assert page.js("document.documentElement.scrollWidth") == 400


def test_the_next_page_of_files_is_shown_from_its_beginning(show: Open) -> None:
    page = show(node_with("texts", *DRAFTS), "files/texts")
    page.wait("document.querySelector('.list .pager')")
    page.js("scrollTo(0, document.body.scrollHeight)")
    page.click_button("Next")
    page.wait("document.querySelector('.list td a')?.innerText === 'draft 1200'")
    page.wait("document.querySelector('.list').getBoundingClientRect().top > -1")


def test_a_key_can_be_pasted_as_the_log_shows_it(show: Open) -> None:
    cluster = MadeUpCluster(1)
    cluster.visitor = "nobody"
    page = show(cluster)
    page.wait("document.activeElement.name === 'username'")
    key_id = "DK" + "A2" * 10
    page.write(f"{key_id}.the-secret")
    fields = page.js(
        "[...document.querySelectorAll('.login label input:not([type=radio])')].map(f => f.value)"
    )
    assert fields == [key_id, "the-secret", ""]


def test_a_dialog_has_a_name_and_reports_its_error_even_after_it_was_closed(show: Open) -> None:
    page = show(ServedCluster(1), "files")
    page.wait_for_text("seen by n1")
    page.click_button("New bucket")
    page.wait("document.activeElement.name === 'name'")
    nodes = page.call("Accessibility.getFullAXTree")["nodes"]
    dialogs = [node["name"]["value"] for node in nodes if node["role"]["value"] == "dialog"]
    assert dialogs == ["New bucket"]
    # The page also asks for the state of the cluster now and then, so break off all requests.
    page.js("window.waiting = [], true")
    page.js("window.fetch = () => new Promise((_, fail) => { window.waiting.push(fail); }), true")
    page.write("new")
    page.press("Enter")
    page.wait("document.querySelector('dialog .main[aria-disabled=true]') && window.waiting.length")
    page.press("Escape")
    page.wait("!document.querySelector('dialog[open]')")
    page.js("window.waiting.forEach(fail => fail(new TypeError())), true")
    page.wait("document.querySelector('dialog[open] [role=alert]')")
    assert page.text("dialog [role=alert]") == "The node is not responding."


def test_delete_after_a_search_affects_only_the_matches(show: Open) -> None:
    cluster = node_with("texts", *DRAFTS, "final")
    page = show(cluster, "files/texts/")
    page.wait("document.querySelector('.tools input')")
    page.js("document.querySelector('.tools input').focus()")
    page.write("draft 11")
    page.wait("document.querySelectorAll('.list tbody tr').length === 100")
    page.js("document.querySelector('.tools input').select()")
    page.write("draft")
    page.wait("document.querySelectorAll('.list tbody tr').length === 200")
    page.js("document.querySelector('thead input').click()")
    page.click_button("Delete everything with this prefix", ".tools")
    page.wait("document.querySelector('dialog [name=sure]')")
    page.js("document.querySelector('dialog [name=sure]').click()")
    page.click_button("Delete everything", "dialog")
    page.wait_for_text("Deleted 250 files", 60)
    with cluster:
        files = cluster.ask("/v1/buckets/texts/objects")["objects"]
    assert [file["key"] for file in files] == ["final"]


def test_names_that_differ_by_a_space_at_the_end_look_different(show: Open) -> None:
    page = show(node_with("alike", "note", "note "), "files/alike/")
    page.wait("document.querySelector('.list tbody')")
    assert page.js("[...document.querySelectorAll('.list bdi')].map(name => name.innerText)") == [
        "note",
        "note␣",
    ]


def test_the_panel_of_deletes_hides_no_button(show: Open) -> None:
    page = show(node_with("texts", *DRAFTS[:30]), "files/texts/", width=400)
    page.wait("document.querySelector('.bucket button')")
    page.click(".list tbody [type=checkbox]")
    page.click_button("Delete", ".tools")
    page.click_button("Delete", "dialog")
    page.wait("document.querySelector('.tasks section')")
    page.js("scrollTo(0, document.documentElement.scrollHeight)")
    assert page.js(LAST_BUTTON_IS_FREE)


def test_unknown_url_and_unknown_node_pages_offer_navigation(show: Open) -> None:
    page = show(ServedCluster(3), "nothing/here")
    page.wait("document.querySelector('.nodes td')")
    page.js("location.hash = '#/node/%'")
    page.wait("document.body.innerText.includes('There is no node with this name.')")
    page.js("location.hash = '#/constructor'")
    page.wait("document.querySelector('.nodes td')")


def test_the_s3_endpoint_of_the_examples_fits_the_way_to_the_console(show: Open) -> None:
    source = (ROOT / "dynamo/features/console/static/client_examples.js").read_text()
    script = re.sub(r"^import .*|^export ", "", source, flags=re.M)
    page = show(MadeUpCluster(3))

    def endpoint(console: str, api: str = "n1:8001", s3: str = "n1:9001") -> str:
        session = json.dumps({"nodes": [api], "s3": s3})
        return page.js(
            f"(session => {{{script} return s3Address(new URL({console!r}))}})({session})"
        )

    assert endpoint("http://localhost:8001") == "http://localhost:9001"
    assert endpoint("http://localhost:8000") == "http://localhost:9001"
    assert endpoint("http://localhost:8080") == "http://localhost:9080"
    assert endpoint("http://localhost:8080", api="n1:8080") == "http://localhost:9001"
    assert endpoint("https://store.test") == "https://store.test:9443"
    assert endpoint("https://store.test", s3="store.test:9000") == "https://store.test:9000"
