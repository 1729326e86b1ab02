"""Erasure codes as an operator meets them, in the command and the console."""

from pathlib import Path

import pytest

from sim.clients import requests
from tests.browser.conftest import Open
from tests.features.erasure_coding.cluster import content
from tests.support.scripted_node import run_command
from tests.support.served_cluster import ServedCluster

pytestmark = pytest.mark.long

KEY = "<img src=x onerror=alert(1)>"


def test_a_scheme_is_set_and_its_fragments_are_shown(
    show: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    cluster = ServedCluster(4)
    cluster.fill("photos")
    cluster.send_request(
        "", requests.object_request(b"PUT", "photos", KEY, {}, [], content(2 * 1024**2))
    )

    def dynamo(*args: str) -> str:
        return run_command(*args, url=cluster.url).output

    page = show(cluster, "settings/photos", width=400)
    page.wait_for_text("Erasure coding can halve the disk usage of large files.")
    page.js("document.querySelector('[aria-label^=Erasure] button').focus()")
    page.press("Enter")
    page.wait_for_text("So 2+2 is in use for now.")
    page.press("Tab")
    page.write("3+1")
    page.wait_for_text("I accept the risk")
    page.press("Enter")
    page.wait_for_text("accept the risk above")
    page.errors[:] = [error for error in page.errors if "status of 409" not in error]
    page.js("document.querySelector('[name=force]').click()")
    page.click_button("Switch on", "dialog")
    page.wait_for_text("Waiting: ")

    assert "add --force" in dynamo("bucket", "set", "photos", "--code", "2+1")
    assert "immediately" in dynamo("bucket", "set", "photos", "--code", "4+2", "--code-after", "0")
    with cluster:
        cluster.run(20)
    assert "4+2, for now 2+2" in dynamo("bucket", "ls")
    assert "saved 2.1 MB" in " ".join(dynamo("bucket", "show", "photos").split())
    assert "from 2+2 to replicas" in dynamo("ring", "plan", "--leave", "n4")
    assert dynamo("where", f"photos/{KEY}").count("has it\n") == 4

    with cluster:
        cluster.kill("n4")
        cluster.run(20)
    page.go(f"{cluster.url}#/where/photos/{KEY}")
    page.wait_for_text("It can lose 1 node now.")
    assert "n4 is down and holds" in page.text("[aria-label=Fragments]")
    assert page.js("document.querySelectorAll('.file-ring .number').length") == 4
    assert page.js("document.documentElement.scrollWidth") <= 400
