"""The HTTP API for the overview of the ring."""

from typing import Any

import pytest
from twisted.internet.task import Clock

from dynamo.http.site import site
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.ops.cluster.ring_overview_api import ROWS_MAX, RingOverviewApi
from tests.support.http import Client, Response

MEMBERS = tuple(RingMember(f"n{i}") for i in range(1, 6))


class View:
    """A cluster of five members. Those in `away` are down, and those in `late` are suspect."""

    def __init__(self, partitions: int) -> None:
        self.ring = Ring(MEMBERS, partitions, 3)
        self.second_ring: Ring | None = None
        self.layout = Layout(1, 1, MEMBERS)
        self.away: tuple[str, ...] = ()
        self.late: tuple[str, ...] = ()

    def is_healthy(self, name: str) -> bool:
        return name not in self.away + self.late

    def is_suspected(self, name: str) -> bool:
        return name in self.late

    def join(self, name: str, *, coming: bool = True) -> None:
        members = (*MEMBERS, RingMember(name))
        other = Ring(members, self.ring.partitions, 3)
        if coming:
            self.second_ring = other
            self.layout = Layout(2, 1, MEMBERS, members, True)
        else:
            self.ring, self.second_ring = other, self.ring
            self.layout = Layout(3, 1, members, MEMBERS, False)


class Desk:
    """A client of the API."""

    def __init__(self, partitions: int = 64) -> None:
        self.clock, self.view = Clock(), View(partitions)
        view: Any = self.view
        face = RingOverviewApi(view, self.clock)
        self.client = Client(
            site(face.app, reactor=self.clock, wall_clock=lambda: 0.0, body_limit=100)
        )

    def ask(self, known: str = "") -> Response:
        headers = {"If-None-Match": known} if known else {}
        return self.client.ask("GET", "/v1/ring", headers=headers)


def names(told: dict[str, Any], rows: str = "owners") -> list[tuple[str, ...]]:
    return [tuple(told["members"][number] for number in row) for row in told[rows]]


def test_the_overview_has_the_owners_of_each_partition() -> None:
    desk = Desk()
    ring, told = desk.view.ring, desk.ask().json()
    assert told["version"] == ring.version
    assert (told["partitions"], told["copies"], told["next_owners"]) == (64, 3, None)
    assert told["members"] == ["n1", "n2", "n3", "n4", "n5"]
    assert names(told) == [ring.owners(p, 3) for p in range(64)]


def test_the_overview_has_the_coming_owners_while_the_ring_changes() -> None:
    """Once reads use the coming ring, it is the present one."""
    desk = Desk()
    before = desk.ask()
    desk.view.join("m")
    told = desk.ask().json()
    coming = desk.view.second_ring
    assert coming is not None
    assert told["members"] == ["m", "n1", "n2", "n3", "n4", "n5"]
    assert names(told) == names(before.json())
    assert names(told, "next_owners") == [coming.owners(p, 3) for p in range(64)]
    desk.view.join("m", coming=False)
    after = desk.ask().json()
    assert (after["owners"], after["next_owners"]) == (told["next_owners"], None)


@pytest.mark.long
def test_a_large_ring_is_shown_in_at_most_1024_rows() -> None:
    """They depend on the members that are down. A suspect member is not down."""
    desk = Desk(8 * ROWS_MAX)
    first = desk.ask()
    assert (len(first.json()["owners"]), first.json()["partitions"]) == (1024, 8192)
    desk.view.late = ("n5",)
    assert desk.ask(first.headers["etag"]).status == 304
    desk.view.away = ("n1",)
    second = desk.ask(first.headers["etag"])
    assert second.status == 200
    hit = {p // 8 for p in range(8192) if "n1" in desk.view.ring.owners(p, 3)}
    shown = {row for row, owners in enumerate(names(second.json())) if "n1" in owners}
    assert shown == hit != {row for row, owners in enumerate(names(first.json())) if "n1" in owners}


def test_unchanged_overview_returns_not_modified() -> None:
    """A small ring is shown completely, whichever members are down."""
    desk = Desk()
    first = desk.ask()
    desk.view.away = ("n1",)
    again = desk.ask(first.headers["etag"])
    assert (again.status, again.body) == (304, b"")
    desk.view.join("m")
    changed = desk.ask(first.headers["etag"])
    assert changed.status == 200
    assert changed.headers["etag"] != first.headers["etag"]
    assert desk.client.ask("GET", "/v1/ring?x=1").json()["code"] == "bad_parameter"
