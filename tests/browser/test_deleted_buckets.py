"""Restoring a deleted bucket in the console."""

from tests.browser.conftest import Open
from tests.support.served_cluster import ServedCluster


def test_a_deleted_bucket_is_restored(show: Open) -> None:
    cluster = ServedCluster(1)
    cluster.fill("docs", "report")
    page = show(cluster, "files/docs/")
    page.click_button("Delete bucket")
    page.wait_for_text("You can restore the bucket")
    page.write("docs")
    page.click_button("Delete bucket", "dialog")
    page.wait("!document.querySelector('dialog')")
    page.click_button("Restore", "[aria-label='Deleted buckets']")
    page.click_button("Restore bucket", "dialog")
    page.wait("document.querySelector('.bucket-table')?.textContent.includes('docs')")
    assert "Deleted buckets" not in page.text()
