"""The console names a bucket that is near its quota."""

from sim.clients import requests
from sim.clients.http_client import request_bytes
from tests.browser.conftest import Open
from tests.support.served_cluster import ServedCluster


def test_a_bucket_near_its_quota_is_named_on_both_pages(show: Open) -> None:
    cluster = ServedCluster(1)
    cluster.send_request("", request_bytes(b"PUT", b"/v1/buckets/team", [], b'{"max_bytes": 1000}'))
    cluster.send_request("", requests.object_request(b"PUT", "team", "a", {}, [], bytes(959)))
    cluster.run(3)
    page = show(cluster, "")
    page.wait_for_text("uses 95 % of its quota")
    page.js("location.hash = '#/files/'")
    page.wait_for_text("95 % of 1")
    page.js("location.hash = '#/files/team/'")
    page.wait_for_text("Uploads beyond it are refused.")
    assert "95 % full" in page.text("nav.buckets")
