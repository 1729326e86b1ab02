"""The console shows a host with several processes as one node."""

from datetime import timedelta
from unittest.mock import patch

from tests.browser.conftest import Open
from tests.browser.test_pages import CONTRAST, HOSTILE, no_markup
from tests.support.fake_cluster import MadeUpCluster


def test_a_host_is_one_node_and_its_page_has_its_processes(show: Open) -> None:
    cluster = MadeUpCluster(["n1", HOSTILE, "n3"])
    cluster.split(HOSTILE, 4, away=1)
    page = show(cluster, width=400)
    page.wait_for_text("1 of 4 processes down")
    assert page.js("document.querySelectorAll('.nodes tbody tr, .ring .node').length") == 3 + 3
    page.js("document.querySelector('.nodes tbody a').click()")
    page.wait_for_text("each holds some of the replicas")
    lines = page.text("[aria-labelledby=processes-title] tbody").splitlines()
    assert [line.split()[:2] for line in lines][2:] == [["3", "up"], ["4", "down"]]
    assert (page.js(CONTRAST), no_markup(page)) == ([], True)
    assert page.js("document.documentElement.scrollWidth") == 400


def test_the_page_of_a_node_has_its_disks_on_a_narrow_screen_too(show: Open) -> None:
    cluster = MadeUpCluster(3)
    well = {"state": "well", "fault": None, "size": 4 * 10**12, "free": 10**12, "objects": 5}
    away = {**well, "state": "away", "fault": "is not mounted", "free": None, "objects": None}
    cluster.members["n1"]["disks"] = [
        {"name": "n1", "folder": "/var/lib/dynamo/data", **well},
        {"name": "n1/2", "folder": f"/mnt/{HOSTILE}", **away},
    ]
    page = show(cluster, width=400)
    page.wait_for_text("1 of 2 disks down")
    page.js("document.querySelector('.nodes tbody a').click()")
    page.wait_for_text("is not mounted")
    assert page.js("document.querySelectorAll('.disks tbody tr').length") == 2
    assert (page.js(CONTRAST), no_markup(page)) == ([], True)
    assert page.js("document.documentElement.scrollWidth") == 400


def test_an_event_that_two_processes_saw_is_shown_once(show: Open) -> None:
    cluster = MadeUpCluster(3)
    cluster.happen("returned", "n3", "n3 is back after 4.2 s.", cluster.began)
    page = show(cluster, "activity")
    page.wait_for_text("n3 is back")
    cluster.happen("returned", "n3", "n3 is back after 4.5 s.", cluster.began + timedelta(0, 0.3))
    cluster.happen("stopped", "n2", "n2 was stopped.")
    page.wait_for_text("n2 was stopped.")
    assert page.text().count("n3 is back") == 1


def test_an_evicted_node_keeps_its_row_and_its_page(show: Open) -> None:
    cluster = MadeUpCluster(4)
    evicted_member = {**cluster.members["n4"], "liveness": "dead", "role": "joining", "disk": None}
    cluster.leave("n4")
    page = show(cluster)
    page.wait_for_text("Healthy")
    state = {**cluster.cluster(), "evicted": ["n4"], "evicted_members": [evicted_member]}
    with patch.object(cluster, "cluster", lambda: state):
        cluster.publish("ring", {"version": "2", "stage": "steady", "evicted": ["n4"]})
        page.wait_for_text("evicted, down")
        assert page.js("document.querySelectorAll('.nodes tbody tr').length") == 4
        page.js("document.querySelector('.nodes tbody a').click()")
        page.wait_for_text("Remove or replace")
