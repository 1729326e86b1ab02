"""The card with the room of the cluster, on the first page."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.browser.conftest import Open
from tests.support.console_server import Handler
from tests.support.fake_cluster import MadeUpCluster

GB = 10**9
HOSTILE = "<img src=x onerror=alert(1)>" + "W" * 200
CODED = {
    "in_use": "4+2",
    "exact": True,
    "coded_bytes": 600 * GB,
    "waiting_bytes": 5 * GB,
    "saved_bytes": 900 * GB,
}


def made_up_room(**changes: Any) -> dict[str, Any]:
    """Return an answer of `GET /v1/room` for a cluster that has grown for six weeks."""
    sizes = {"photos": 610, "backups": 380, HOSTILE: 120, "logs": 60, "site": 30}
    today = datetime(2027, 1, 15, tzinfo=UTC)
    return {
        "used": 1200 * GB,
        "exact": True,
        "fits": 2100 * GB,
        "copies": 3,
        "disks": {"size": 10_000 * GB, "free": 6400 * GB},
        "not_counted": [],
        "growth": {"bytes": 126 * GB, "days": 7.0},
        "full_in_seconds": 117 * 86400,
        "full_first": "n2",
        "buckets": [
            {"name": name, "bytes": n * GB, "objects": n, "exact": True}
            for name, n in sizes.items()
        ],
        "bucket_count": 7,
        "history": [
            {"at": (today - timedelta(ago)).isoformat(), "used": (1200 - 18 * ago) * GB}
            for ago in range(42, -1, -1)
        ],
        **changes,
    }


@pytest.fixture
def room(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Return what the server answers. A test may change it."""
    told, others = made_up_room(), Handler.make_answer

    def answer(handler: Handler, parts: list[str], *more: Any) -> Any:
        if parts == ["v1", "codes"]:
            return {"buckets": [CODED]}
        return told if parts == ["v1", "room"] else others(handler, parts, *more)

    monkeypatch.setattr(Handler, "make_answer", answer)
    return told


@pytest.mark.parametrize("width", [1400, 400])
def test_overview_shows_capacity(show: Open, room: dict[str, Any], width: int) -> None:
    page = show(MadeUpCluster(5), width=width)
    page.wait_for_text("1.2 TB used")
    text = " ".join(page.text(".room").split())
    for words in (
        "2.1 TB available",
        "photos 610 GB",
        f"{HOSTILE} 120 GB",
        "3 others 30 GB",
        "Usage grew by 126 GB in 7 days.",
        "444 GB, 42 days ago",
        "At this rate n2 will be full in 4 months.",
    ):
        assert words in text
    assert page.js("document.querySelector('.room img')") is None
    page.wait("document.documentElement.scrollWidth <= innerWidth")


def test_new_cluster_marks_unknown_capacity_figures(show: Open, room: dict[str, Any]) -> None:
    room.update(used=0, buckets=[], growth=None, full_in_seconds=None, not_counted=["n3"])
    page = show(MadeUpCluster(3))
    page.wait_for_text("No files yet.")
    assert "The growth rate is available after the first hour." in page.text(".room")
    assert "This excludes n3" in page.text(".room")


def test_capacity_card_shows_erasure_coding_savings(show: Open, room: dict[str, Any]) -> None:
    room["fits_coded"] = {"4+2": 4200 * GB}
    page = show(MadeUpCluster(6), width=400)
    page.wait_for_text("4.2 TB with 4+2 erasure coding")
    assert page.text(".room-codes").startswith(
        "600 GB are erasure-coded, which saves 900 GB on the disks."
    )
