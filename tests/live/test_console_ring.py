"""A join, a decommission and a logout in the console, on real nodes."""

from collections.abc import AsyncIterator
from contextlib import closing
from signal import SIGCONT, SIGSTOP

import pytest
import pytest_twisted

from tests.live.test_console_keys import log_in
from tests.support.balancers import TOKEN, cluster_behind
from tests.support.browser import Browser, Page
from tests.support.processes import SMALL_RING, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("chromium")]

IS_LOGGED_OUT = "document.querySelector('.login input')?.checkVisibility()"


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """Two nodes that run, and n3, which has not started."""
    settings = {**SMALL_RING, "replication": {"n": 2}}
    folder = tmp_path_factory.mktemp("ring")
    running = cluster_behind("direct", folder, has_keys=True, settings=settings)
    for node in running.nodes.values():
        node.configure([running["n1"].cluster, running["n2"].cluster])
    try:
        running["n1"].start()
        running["n2"].start()
        await running.together("n1", "n2")
        yield running
    finally:
        await running.close()


def log_out(page: Page) -> None:
    page.click(".visitor summary")
    page.leave_by("document.querySelector('.visitor button:last-child').click()")
    page.wait(IS_LOGGED_OUT)


def enter(page: Page, node: str) -> None:
    log_in(page, "admin", TOKEN)
    page.wait_for_text(f"seen by {node}")


def travel(page: Page, steps: int, cluster: Cluster, node: str) -> None:
    """Move through the tab's history to a node's console, which must ask for a login."""
    page.js(f"setTimeout(() => history.go({steps}))")
    page.wait(f"location.origin === '{cluster[node].url}' && {IS_LOGGED_OUT}")
    assert page.js("sessionStorage.length") == 0


def test_no_login_is_left_after_a_logout(cluster: Cluster, browser: Browser) -> None:
    with closing(browser.open(f"{cluster['n1'].url}/")) as page:
        enter(page, "n1")
        page.wait("document.activeElement.matches('h1:focus-visible')")
        page.leave_by("location.reload()")
        page.click(".seen-by summary")
        page.leave_by("document.querySelector('.seen-by a').click()")
        enter(page, "n2")
        log_out(page)
        travel(page, -1, cluster, "n1")

        # A login also ends if Forward or Back leaves it.
        enter(page, "n1")
        travel(page, 1, cluster, "n2")
        travel(page, -1, cluster, "n1")

        # A window that a script opens gets a copy of the login, like a duplicated tab.
        enter(page, "n1")
        page.call("Runtime.evaluate", expression="other = open('/'), 0", userGesture=True)
        page.wait("other.document.querySelector('.visitor')")
        page.js("other.document.querySelector('.visitor button:last-child').click()")
        page.call("Page.bringToFront")
        page.wait_for_text("You have logged out in another tab.")
        assert page.js("sessionStorage.length") == 0


async def set_transfer(cluster: Cluster, node: str, verb: str) -> None:
    async def is_set() -> bool:
        return (await cluster.ask(node, "POST", f"/v1/background/transfer/{verb}")).status == 200

    await until(is_set, f"{node} has done: {verb}")


@pytest_twisted.ensureDeferred
async def test_a_paused_join_and_a_decommission_to_its_end(
    cluster: Cluster, browser: Browser
) -> None:
    await cluster.ask("n1", "PUT", "/v1/buckets/photos")
    page = browser.open(f"{cluster['n1'].url}/")
    enter(page, "n1")

    # While n2 is frozen, the join cannot begin, so n3 can be paused in time.
    cluster["n2"].send(SIGSTOP)
    cluster["n3"].start()
    await set_transfer(cluster, "n3", "pause")
    cluster["n2"].send(SIGCONT)
    page.wait_for_text("n3 is joining: 0 %, paused.")
    page.wait("document.querySelector('.place.coming')")
    assert not page.js("document.querySelector('.place.arrived')")
    change = (await cluster.ask("n2", "GET", "/v1/cluster")).json()["change"]
    assert change["partitions_left"] == change["partitions_total"] > 0
    await set_transfer(cluster, "n3", "resume")
    await cluster.steady()

    for name in ("n1", "n2"):
        await set_transfer(cluster, name, "pause")
    page.js("location.hash = '#/node/n3'")
    page.click_button("Decommission…")
    page.wait("document.querySelector('dialog a.button')")
    assert "It then stops" in page.text("dialog")
    assert "Its audit entries leave with it." in page.text("dialog")
    page.leave_by("document.querySelector('dialog a.button').click()")
    enter(page, "n3")

    def decommission() -> None:
        page.click_button("Decommission…")
        page.click_button("Decommission n3", "dialog")
        page.wait_for_text("n3 is leaving: 0 %, paused.")

    decommission()
    page.click_button("Keep n3")
    decommission()
    with closing(browser.open(f"{cluster['n1'].url}/#/node/n3")) as other:
        enter(other, "n1")
        other.wait_for_text("Cancel at n3")
        for name in ("n1", "n2"):
            await set_transfer(cluster, name, "resume")
        # Until the node has ended, a late response can bring back the former page.
        assert await cluster["n3"].ended() == 0
        page.wait("document.querySelector('h1').innerText === 'n3 has left the cluster.'")
        assert "The other members have all its data." in page.text()
        assert not page.js("document.querySelector('.bad, .work')")
        other.wait("document.querySelector('main > p').innerText.startsWith('n3 has left')")
    page.click("main a")
    page.wait(IS_LOGGED_OUT)
    page.close()
    assert cluster.tracebacks() == ""
