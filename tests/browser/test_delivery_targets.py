"""Adding and ending webhooks and mirrors in the settings of a bucket, with the keyboard alone."""

from tests.browser.conftest import Open
from tests.browser.test_pages import HOSTILE, no_markup
from tests.support.browser import Page
from tests.support.receiver import IP, URL, Receiver
from tests.support.served_cluster import ServedCluster


def press(page: Page, label: str) -> None:
    """Open the dialog of the button whose label begins so."""
    button = f"""document.querySelector('[aria-label^="{label}"]')"""
    page.wait(button)
    page.js(f"{button}.focus()")
    page.press("Enter")
    page.wait("document.querySelector('dialog[open]')")


def fill(page: Page, *texts: str) -> None:
    """Type into one field after the other, and send the form."""
    for text in texts[:-1]:
        if text:
            page.write(text)
        page.press("Tab")
    page.write(texts[-1])
    assert page.js("document.documentElement.scrollWidth") == 400
    page.press("Enter")


def test_webhook_is_added_and_removed_and_mirror_is_probed_first(show: Open) -> None:
    cluster, name = ServedCluster(1), HOSTILE.replace("/", "")
    cluster.fill("photos", f"{name}1")
    receiver = Receiver(cluster.world.network)
    page = show(cluster, "settings/photos", width=400)
    press(page, "Webhooks: ")
    fill(page, URL, "", name)
    page.wait_for_text("Events are sent to webhooks")
    page.wait_for_text("sends its events to the webhook")
    assert (name in page.text("[aria-label=Webhooks]"), "hidden" in page.text()) == (True, False)

    press(page, "Mirrors: ")
    fill(page, f"http://{IP}:1", "", "", "copies", name)
    page.wait_for_text("cannot be used")
    page.press("Escape")
    page.errors[:] = [error for error in page.errors if "status of 409" not in error]
    assert (no_markup(page), receiver.posted) == (True, [])

    press(page, "Remove the webhook")
    page.press("Tab")
    page.press("Enter")
    page.wait_for_text("No webhooks")
