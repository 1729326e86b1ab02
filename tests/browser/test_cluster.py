"""The Cluster page while the cluster changes, and what people do there."""

import json
from typing import Any

import pytest

from tests.browser.conftest import Open
from tests.support.browser import Page
from tests.support.fake_cluster import MadeUpCluster
from tests.support.served_cluster import PARTITIONS, ServedCluster
from tests.support.tolerances import TOLERANCE_TEXTS

NOTICED_S = 15.0
"""Virtual seconds in which the members find out that one of them is dead."""


def row(name: str) -> str:
    """Return the JavaScript expression for the table's row of a node."""
    rows = "[...document.querySelectorAll('.nodes tbody tr')]"
    return f"{rows}.find(row => row.innerText.startsWith('{name}'))"


def cluster_without(size: int, *names: str) -> ServedCluster:
    cluster = ServedCluster(size)
    for name in names:
        cluster.kill(name)
    cluster.run(NOTICED_S)
    return cluster


def members(cluster: ServedCluster, after_s: float = 0.0) -> dict[str, str]:
    """Return the role of each member, as n1 tells it."""
    with cluster:
        cluster.run(after_s)
        return {each["name"]: each["role"] for each in cluster.ask("/v1/cluster")["members"]}


def tab_to(page: Page, label: str) -> None:
    """Press Tab until something with this text has the focus."""
    for _ in range(60):
        page.press("Tab")
        if page.js(f"document.activeElement.textContent.trim() === {label!r}"):
            return
    raise AssertionError(f"Tab does not lead to {label!r}.")


def test_node_failure_and_recovery_are_shown_everywhere(show: Open) -> None:
    cluster = MadeUpCluster(5)
    page = show(cluster)
    page.wait("document.querySelector('h1').innerText === 'Healthy'")
    page.wait("document.querySelector('.place')")
    assert page.js("document.querySelectorAll('.place.gone').length") == 0

    cluster.kill("n3")
    page.wait("document.querySelector('h1').innerText.startsWith('n3 is down.')")
    assert page.js(f"{row('n3')}.innerText.includes('down for')")
    assert page.js(f"{row('n3')}.rowIndex") == 1
    assert page.js("document.querySelectorAll('.place.gone').length") == 1
    assert page.js("document.querySelectorAll('.line.keeps').length") == 3
    assert "Orange: replicas on n3." in page.text(".explain")
    page.wait("document.querySelector('.happened').innerText.includes('n3 is down')")

    cluster.start("n3")
    page.wait("document.querySelectorAll('.line.returns').length === 3")
    assert "n3 is back. The others are delivering the 453 writes that it missed." in page.text(
        ".explain"
    )
    page.wait("document.querySelector('h1').innerText === 'Healthy'")
    page.wait("!document.querySelector('.line.returns')")


def test_joining_node_shows_transfer_progress(show: Open) -> None:
    cluster = MadeUpCluster(5)
    page = show(cluster)
    page.wait("document.querySelector('.place')")
    cluster.join("n6")
    page.wait("document.querySelector('h1').innerText.startsWith('n6 is joining: 58 %')")
    page.wait("document.querySelector('.place.arrived') && document.querySelector('.place.coming')")
    assert "about 40 s left" in page.text("h1")
    # A note, such as a paused task, does not hide how far the change is.
    cluster.paused.add("scrub")
    cluster.publish("health", cluster.problems())
    page.wait("document.querySelector('.headline summary')?.innerText === '1 more'")
    assert page.text("h1").startswith("n6 is joining")


def test_hovering_shows_ring_ownership(show: Open) -> None:
    page = show(ServedCluster(5))
    page.wait("document.querySelector('.place')")
    # A problem that appears above the ring would move it from under the pointer.
    page.js(
        "document.adoptedStyleSheets.push(new CSSStyleSheet()),"
        "document.adoptedStyleSheets.at(-1).replaceSync('.headline {display: none !important}')"
    )
    page.point(".node[aria-label^=n2]")
    page.wait("document.querySelector('.place.mine')")
    assert page.text(".ring-card .card-head .dim") == "partitions of n2"
    x, y = page.point(".ring")
    height = page.js("document.querySelector('.ring').getBoundingClientRect().height")
    page.call("Input.dispatchMouseEvent", type="mouseMoved", x=x + 5, y=y - height / 2 + 18)
    page.wait("document.querySelector('.frame')")
    assert page.text(".ring-card .card-head .dim").startswith("replicas on n")


def test_a_dead_node_is_removed_with_the_keyboard_alone(show: Open) -> None:
    cluster = cluster_without(5, "n3")
    page = show(cluster)
    page.wait("document.querySelector('.headline button')")
    tab_to(page, "Remove or replace…")
    page.press("Enter")
    page.wait("document.querySelector('dialog[open]')?.innerText.includes('2 or more')")
    assert members(cluster)["n3"] == "active", "Nothing happens before somebody has seen the plan."
    tab_to(page, "Remove n3")
    page.press("Enter")
    page.wait("!document.querySelector('dialog[open]')")
    assert list(members(cluster, 30)) == ["n1", "n2", "n4", "n5"]
    page.wait("document.querySelectorAll('.nodes tbody tr').length === 4")


def test_going_below_the_replication_factor_needs_confirmation(show: Open) -> None:
    cluster = ServedCluster(3)
    page = show(cluster, "node/n1")
    page.wait("document.querySelector('.title button')")
    page.click(".title button")
    page.wait("document.querySelector('dialog .notice')")
    notice = page.text("dialog .notice")
    assert notice == "Without n1 there are 2 members for 3 replicas: add a node first."
    page.click("dialog .danger")
    page.wait("!document.querySelector('dialog[open]')")
    assert members(cluster)["n1"] == "leaving"


def test_nodes_that_cannot_be_removed_are_to_be_replaced(show: Open) -> None:
    """Too few others would be left for all copies."""
    for count, verb in ((4, "replace"), (5, "remove")):
        page = show(cluster_without(count, "n3", "n4"))
        page.wait("document.querySelector('.place') && document.querySelector('.problems')")
        advice = f"Start n3 and n4, or {verb} nodes that are permanently lost."
        page.wait(f"document.querySelector('.problems').textContent.includes({advice!r})")


def test_slash_shortcut_finds_a_file(show: Open) -> None:
    cluster = ServedCluster(5)
    cluster.fill("photos", "harbour at dusk.jpg", "harbour.jpg", "notes.md")
    page = show(cluster)
    page.wait("document.querySelector('.nodes td')")
    page.press("/")
    assert page.js("document.activeElement.type") == "search"
    page.write("photos/harb")
    page.wait("document.querySelector('datalist option[value=\"photos/harbour.jpg\"]')")
    page.write("our.jpg")
    page.press("Enter")
    page.wait("document.querySelectorAll('.holders li').length === 3")
    assert page.js("location.hash") == "#/where/photos/harbour.jpg"
    assert page.js("document.querySelectorAll('.file-ring .line.here').length") == 3


def test_a_task_is_paused_and_resumed(show: Open) -> None:
    cluster = ServedCluster(3, secret="without a secret, that is the first problem")
    page = show(cluster, "node/n1")
    page.wait_for_text("seen by n1")
    page.click("[aria-label='Pause: Disk scrub']")
    page.wait("document.querySelector('.work .warn')?.innerText === 'paused'")
    assert paused(cluster) == ["scrub"]
    page.js("location.hash = '#/'")
    page.wait("document.querySelector('.headline button')?.innerText === 'Resume it'")
    page.click(".headline button")
    page.wait("document.querySelector('h1').innerText === 'Healthy'")
    assert paused(cluster) == []


def paused(cluster: ServedCluster) -> list[str]:
    with cluster:
        tasks = cluster.ask("/v1/background")["tasks"]
    return [task["name"] for task in tasks if task["state"] == "paused"]


def test_ring_table_matches_the_ring_diagram(show: Open) -> None:
    cluster = cluster_without(5, "n3")
    partitions = cluster.ask("/v1/problems")["partitions"]
    page = show(cluster)
    page.wait("document.querySelector('.place') && document.querySelector('.problems')")
    page.click(".ring-table summary")
    page.wait("document.querySelectorAll('.ring-table tbody tr').length === 5")
    first = page.js(
        "[...document.querySelectorAll('.ring-table tbody tr')].map(r => r.cells[2].innerText)"
    )
    assert sum(int(count) for count in first) == PARTITIONS
    assert f"{partitions['whole']} have all replicas" in page.text(".ring-table p").replace(",", "")


def test_demo_faults_can_be_injected_and_healed(show: Open) -> None:
    cluster = MadeUpCluster(3)
    cluster.demo = dict.fromkeys(cluster.members, "running")
    page = show(cluster)
    page.wait("document.querySelector('.demo-bar .menu')")
    tab_to(page, "Kill a node")
    page.press("Enter")
    page.press("Tab")
    page.press("Tab")
    assert page.js("document.activeElement.innerText") == "n2"
    page.press("Enter")
    page.wait("document.querySelector('h1').innerText.startsWith('n2 is down.')")
    page.wait("document.querySelector('.demo-bar .main')?.innerText === 'Start n2 again'")
    page.click(".demo-bar .main")
    page.wait("document.querySelector('h1').innerText === 'Healthy'")


def test_real_cluster_has_no_fault_injection_bar(show: Open) -> None:
    page = show(ServedCluster(3))
    page.wait("document.querySelector('.nodes td')")
    page.wait("performance.getEntriesByName(new URL('demo/state', location).href).length")
    assert not page.js("document.querySelector('.demo-bar')")


class ClusterWithSlowNode(MadeUpCluster):
    def problems(self) -> dict[str, Any]:
        """List a slow node first, as a real node does."""
        content = super().problems()
        slow = {"code": "node_slow", "about": "n2", "says": "n2 is slow."}
        content["problems"][:0] = [problem | slow for problem in content["problems"][:1]]
        return content


@pytest.mark.parametrize("width", [1100, 1280])
def test_a_dead_node_leads_the_headline_and_dots_stay_beside_names(show: Open, width: int) -> None:
    cluster = ClusterWithSlowNode(5)
    cluster.kill("n3")
    cluster.split("n4", 4, away=1)
    cluster.members["n5"]["name"] = "store-5"
    page = show(cluster, width=width)
    page.wait("document.querySelector('.nodes .state.slow')")
    assert page.text("h1").startswith("n3 is down.")
    assert page.js("""[...document.querySelectorAll('.nodes .state')].every(dot => {
        const lines = dot.nextElementSibling.getClientRects();
        return lines.length === 1 && lines[0].top < dot.getBoundingClientRect().bottom;
    })""")
    card = "document.querySelector('.nodes').closest('.card')"
    assert page.js(f"{card}.scrollWidth <= {card}.clientWidth")


def test_with_two_nodes_down_the_page_promises_no_files_and_keeps_units_with_numbers(show: Open):
    cluster = MadeUpCluster(4)
    cluster.kill("n3")
    cluster.kill("n4")
    problems = cluster.problems()
    cluster.problems = lambda: {**problems, "partitions": {"whole": 0, "short": 1024}}
    page = show(cluster, width=1280)
    page.wait_for_text("No fallback node is left")
    assert "all files" not in page.text()
    measure = f"{row('n3')}.querySelector('.measure')"
    page.wait(measure)
    page.js(f"{measure}.parentNode.style.maxWidth = '1px'")
    assert page.js(f"{measure}.getClientRects().length") == 1


def test_the_headline_says_how_many_nodes_may_stop_as_the_status_does(show: Open) -> None:
    page = show(MadeUpCluster(["n1", "n2", "n3", "n4"]))
    page.wait_for_text("Healthy")
    for tolerance, text in TOLERANCE_TEXTS:
        page.js(f"""import("./console/app.js").then(({{$need}}) => {{
          Object.defineProperty($need("cluster_state.js").cluster, "tolerance",
            {{get: () => ({json.dumps(tolerance)}), set() {{}}}});
          $need("drawing.js").redraw();
        }})""")
        shown = "[...document.querySelectorAll('.tolerance, .shared-disks')].map(p => p.innerText)"
        page.wait(f"{shown}.join(' ') === {text!r}")
