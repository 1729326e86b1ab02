"""The reference of the API in a real browser."""

from tests.browser.conftest import Open
from tests.support.served_cluster import ServedCluster

OPEN_ALL = "document.querySelectorAll('.route > summary').forEach(each => each.click())"
UNFOLD = "document.querySelectorAll('.operation details').forEach(each => { each.open = true; })"


def test_each_operation_can_be_found_and_opened(show: Open) -> None:
    page = show(ServedCluster(1), "api", width=400)
    page.wait_for_text("/create/file/")
    count = page.js(
        "fetch('openapi.json').then(answer => answer.json())"
        ".then(({paths}) => Object.values(paths).flatMap(Object.keys).length)"
    )
    page.js(OPEN_ALL)
    page.wait(f"document.querySelectorAll('.operation').length === {count}")
    page.js(UNFOLD)
    assert page.js("document.documentElement.scrollWidth") == 400
    for mistake in ("undefined", "[object", "`"):
        assert mistake not in page.text("main")
    assert page.text("#api-create_file pre").split()[2:] == (
        ["\\", "-F", "name=NAME", "\\", "-F", "bucket=BUCKET", "\\", "-F", "file=@FILE"]
    )

    page.click(".reference input")
    page.write("revoke key")
    page.wait("document.querySelectorAll('.route').length === 1")
    assert "/v1/keys/{key_id}" in page.text(".route")
    page.write(" and more")
    page.wait_for_text("No route matches.")
