"""The card with webhooks and mirrors, on the first page."""

from msgspec.structs import replace

from tests.browser.conftest import Open
from tests.browser.test_pages import CONTRAST, HOSTILE, no_markup
from tests.support.fake_cluster import MadeUpCluster


def test_overview_shows_deliveries_and_their_failures(show: Open) -> None:
    cluster, name = MadeUpCluster(3), HOSTILE + "W" * 100
    cluster.send_elsewhere(name)
    page = show(cluster, width=400)
    page.wait_for_text("Deliveries")
    assert page.text("h1").startswith(f"The webhook {name} is unreachable")
    text = " ".join(page.text(".deliveries").split())
    assert text.startswith(f"photos sends its events to the webhook {name}")
    for words in (
        "3 min behind: more than 1,000 changes to send. Nothing was sent yet.",
        "It has failed for 3 min, and is being retried. Nothing listens at thumbs.example:9000.",
        f"The target rejects 1 file: {name}. It answered with status 400.",
        "backups is mirrored to site-b https://b.example:9001 Up to date. 8,204 changes sent",
        "No node that is up knows this target.",
    ):
        assert words in text
    cluster.happen("problem_began", "site-b", "It lacks photos/\u202egpj.exe.")
    page.wait_for_text("It lacks photos/[U+202E]gpj.exe.")
    assert (page.js(CONTRAST), no_markup(page)) == ([], True)
    assert page.js("document.documentElement.scrollWidth") == 400


def test_stopped_mirror_shows_both_recovery_options(show: Open) -> None:
    cluster = MadeUpCluster(3)
    cluster.send_elsewhere("hook")
    held = {"held": 7, "held_keys": (HOSTILE,), "is_stopped": True, "mirror": "it's"}
    cluster.deliveries = [replace(cluster.deliveries[0], state="failing", **held)]
    page = show(cluster, width=400)
    page.wait_for_text("Deliveries")
    assert page.text("h1").startswith("The mirror of backups to site-b has stopped")
    text = " ".join(page.text(".deliveries").split())
    assert f"The target is ahead in 7 files: {HOSTILE} and others." in text
    for way in ("fetch", "overwrite"):
        assert f"""dynamo mirror resume backups 'it'"'"'s' --{way}""" in text
    assert (page.js(CONTRAST), no_markup(page)) == ([], True)
    assert page.js("document.documentElement.scrollWidth") == 400
