"""The Usage page of the console."""

from sim.clients.requests import object_request
from tests.browser.conftest import Open
from tests.browser.test_pages import CONTRAST, nameless, no_markup, node_with

HOSTILE = "<img src=x onerror=alert(1)>"
FIRST_BUCKET = "document.querySelector('[aria-label=Buckets] tbody th').innerText"


def test_the_page_charts_and_sorts_the_buckets(show: Open) -> None:
    cluster = node_with(HOSTILE, "a", "b", "c")
    cluster.fill("quiet")
    cluster.send_request("", object_request(b"PUT", "quiet", "large", {}, [], bytes(100_000)))
    cluster.run(10)
    page = show(cluster, "usage")
    page.wait(f"document.querySelector('.usage tbody') && {FIRST_BUCKET} === {HOSTILE!r}")
    assert "(anonymous)" in page.text("[aria-label='Access keys']")
    assert page.js("document.querySelectorAll('[aria-label=Buckets] path').length") >= 2
    assert (no_markup(page), page.js(CONTRAST), nameless(page)) == (True, [], [])
    page.js(
        "(menu => { menu.value = 'received_bytes'; menu.dispatchEvent(new Event('change')) })"
        "(document.querySelector('main select'))"
    )
    page.wait(f"{FIRST_BUCKET} === 'quiet'")
    page.resize(400, 900)
    assert page.js("document.documentElement.scrollWidth") == 400
