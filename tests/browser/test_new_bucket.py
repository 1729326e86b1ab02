"""The dialog for a new bucket."""

from tests.browser.conftest import Open
from tests.browser.test_protection import fill
from tests.support.served_cluster import ServedCluster


def test_a_new_bucket_is_strict_unless_the_user_chooses_siblings(show: Open) -> None:
    cluster = ServedCluster(1)
    page = show(cluster, "files/")
    for name, fields, properties in (
        ("uploads", {}, ["latest", "strict"]),
        ("My_Carts", {"conflicts": "siblings", "quorum": ""}, ["siblings", None]),
    ):
        page.js("location.hash = '#/files/'")
        page.click_button("New bucket")
        page.wait("document.activeElement.matches('dialog input')")
        fill(page, name=name, **fields)
        assert ("may not accept this name" in page.text("dialog")) == (name == "My_Carts")
        page.click_button("Create", "dialog")
        page.wait(f"location.hash === '#/files/{name}/' && !document.querySelector('dialog')")
        with cluster:
            bucket = cluster.ask(f"/v1/buckets/{name}")
        assert [bucket["conflicts"], bucket["quorum"]] == properties
