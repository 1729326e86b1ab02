"""The console while its node is busy, silent or gone, and with many members and events."""

from collections.abc import Callable

from tests.browser.conftest import Open
from tests.support.browser import Page
from tests.support.console_server import ConsoleServer
from tests.support.fake_cluster import MadeUpCluster
from tests.support.served_cluster import ServedCluster

Serve = Callable[[MadeUpCluster], ConsoleServer]

BATCHES = 1200
"""A node sends two batches of events a second, so these are ten minutes."""

GROWTH_MAX = 1_000_000
"""Bytes that the page may hold more after ten minutes. The lists of events are full by then."""

HIDE = """Object.defineProperty(document, "hidden", {value: HIDDEN, configurable: true});
document.dispatchEvent(new Event("visibilitychange"))"""
"""Lets the page believe that its tab is behind others, or in front again."""


def test_page_reports_its_dead_node_and_lists_alternatives(show: Open) -> None:
    cluster = ServedCluster(3)
    page = show(cluster)
    page.wait("document.querySelector('.nodes td')")
    with cluster:
        cluster.kill("n1")
    page.wait("document.querySelector('[role=alert]')")
    assert page.text("[role=alert]").startswith("n1 is not responding.")
    assert page.js("document.querySelector('[role=alert] a').href") == "http://10.0.0.3:8001/#/"
    with cluster:
        cluster.start("n1")
    page.wait("!document.querySelector('[role=alert]')", 15)


def test_page_polls_without_an_event_stream(show: Open, serve: Serve) -> None:
    cluster = MadeUpCluster(5)
    server = serve(cluster)
    server.streams = False
    page = show(server)
    page.wait("document.querySelector('h1').innerText === 'Healthy'")
    cluster.kill("n3")
    page.wait("document.querySelector('h1').innerText.startsWith('n3 is down.')")


def test_stalled_event_stream_is_reopened(show: Open, serve: Serve) -> None:
    """A proxy may keep the stream open when its node is gone, and answer from another node."""
    cluster = MadeUpCluster(5)
    server = serve(cluster)
    page = show(server)
    page.wait("document.querySelector('.nodes td')")
    page.js("(wait => { window.setTimeout = (f, ms) => wait(f, ms / 100); })(setTimeout)")
    cluster.kill("n2")  # The page hears this, and from now on its waits are short.
    page.wait("document.querySelector('h1').innerText.startsWith('n2 is down.')")
    server.stuck = server.opened
    cluster.start("n2")
    page.wait("document.querySelector('h1').innerText === 'Healthy'")


def test_hidden_page_refreshes_when_shown(show: Open) -> None:
    cluster = MadeUpCluster(5)
    page = show(cluster)
    page.wait("document.querySelectorAll('.nodes tbody tr').length === 5")
    page.js(HIDE.replace("HIDDEN", "true"))
    cluster.leave("n5")
    cluster.happen("left", "n5", "n5 has left.")
    page.js(HIDE.replace("HIDDEN", "false"))
    page.wait("document.querySelectorAll('.nodes tbody tr').length === 4")
    page.wait("document.querySelector('.happened').innerText.includes('n5 has left.')")


def test_events_are_listed_once_and_in_order(show: Open) -> None:
    """The stream also has an event that the answer about the past had already."""
    cluster = MadeUpCluster(5)
    cluster.tell_past()
    page = show(cluster)
    page.wait("document.querySelectorAll('.happened li').length === 5")
    cluster.publish("happened", cluster.happened[-2])
    cluster.happen("stopped", "n2", "n2 was stopped.")
    page.wait("document.querySelector('.happened li').innerText.includes('n2 was stopped.')")
    shown = page.js("[...document.querySelectorAll('.happened span')].map(text => text.innerText)")
    assert shown == [event["text"] for event in list(cluster.happened)[:-6:-1]]


def test_permission_query_is_retried_if_the_node_is_busy(show: Open, serve: Serve) -> None:
    cluster = MadeUpCluster(3)
    cluster.visitor = "nobody"
    server = serve(cluster)
    server.busy = True
    page = show(server)
    assert page.text("[role=alert]") == "This node is overloaded. Retrying…"
    server.busy = False
    page.wait("document.querySelector('.login')")


def test_a_node_of_another_version_offers_to_load_the_page_again(show: Open) -> None:
    cluster = MadeUpCluster(3)
    page = show(cluster)
    page.wait("document.querySelector('.nodes td')")
    cluster.publish("hello", {"node": "n1", "version": "1.1.0", "cluster": "demo"})
    page.wait("document.querySelector('.notice')?.innerText.startsWith('n1 runs another version')")


def test_a_thousand_members_are_shown_in_pages(show: Open, serve: Serve) -> None:
    cluster = MadeUpCluster(1000, partitions=65536, zones=10)
    for name in ("n214", "n619", "n641"):
        cluster.kill(name)
    page = show(cluster)
    page.wait("document.querySelector('.nodes td') && document.querySelector('.place')")
    assert page.text("h1") == "3 of 1,000 nodes are down. Requests still succeed."
    names = page.js("[...document.querySelectorAll('.nodes tbody th')].map(h => h.innerText)")
    assert names[:4] == ["n214", "n619", "n641", "n1"]
    assert page.js("document.querySelectorAll('.ring .tick-name').length") == 3
    page.click(".nodes + .pager button")
    page.wait("document.querySelectorAll('.nodes tbody tr').length === 50")
    page.click(".pager button:last-child")
    page.wait("document.querySelector('.pager .dim').innerText === '51 to 100 of 1,000'")


def test_ten_minutes_of_events_cause_no_leak(show: Open) -> None:
    cluster = MadeUpCluster(20)
    page = show(cluster)
    page.wait("document.querySelector('.nodes td')")
    send(cluster, page, BATCHES // 2)
    before = memory(page)
    send(cluster, page, BATCHES)
    after = memory(page)
    assert after[0] - before[0] < GROWTH_MAX
    assert after[1] <= before[1] + 100


def send(cluster: MadeUpCluster, page: Page, batches: int) -> None:
    """Send events as fast as the page takes them, and wait until it has drawn the last."""
    for number in range(batches):
        member = list(cluster.members.values())[number % 20]
        member["objects"] = number
        cluster.publish("members", {"members": [member]})
        cluster.publish("traffic", {**cluster.traffic(), "requests_per_second": number})
        cluster.happen("returned", member["name"], f"{member['name']} is back, {number}.")
    page.wait(f"document.querySelector('.happened').innerText.includes('back, {batches - 1}.')", 30)


def memory(page: Page) -> tuple[int, int]:
    """Return the bytes that scripts hold, and the number of elements, both without waste."""
    page.call("HeapProfiler.enable")
    for _ in range(3):
        page.call("HeapProfiler.collectGarbage")
    nodes = page.call("Memory.getDOMCounters")["nodes"]
    return int(page.call("Runtime.getHeapUsage")["usedSize"]), int(nodes)


def test_the_first_page_needs_few_files_and_says_that_it_loads(show: Open) -> None:
    page = show(ServedCluster(3))
    page.wait("document.querySelector('.ring .place')")
    assert len({url for url in page.requested if "/console/" in url}) <= 4
    origin = page.js("location.origin")
    page.go("about:blank")  # A console that is drawing would fail when its scripts are stopped.
    page.call("Emulation.setScriptExecutionDisabled", value=True)
    page.go(f"{origin}/?again")
    assert "Loading the console…" in page.text()


def test_page_load_failure_is_reported(show: Open) -> None:
    cluster = ServedCluster(1)
    cluster.fill("photos")
    page = show(cluster)
    page.wait_for_text("seen by n1")  # The links move when the names have arrived.
    page.call("Network.setBlockedURLs", urls=["*/files_page.js"])
    page.click("nav a[href='#/files']")
    page.wait_for_text("This page failed to load.")
    page.call("Network.setBlockedURLs", urls=[])
    page.click_button("Reload")
    page.wait_for_text("photos")


def test_pings_are_those_of_the_node_that_the_page_names(show: Open) -> None:
    """Behind a load balancer, one node sends the stream, and others answer the requests."""
    cluster = MadeUpCluster(5)
    own_view = cluster.cluster

    def other_view() -> dict[str, object]:
        members = [{**member, "round_trip": 0.777} for member in own_view()["members"]]
        return {**own_view(), "node": "n2", "members": members}

    page = show(cluster)
    page.wait_for_text("seen by n1")
    cluster.cluster = other_view
    cluster.join("n6")  # During a ring change, the page polls.
    page.wait_for_text("n6 is joining")
    assert "seen by n1" in page.text("header")
    assert "777" not in page.text(".nodes")
