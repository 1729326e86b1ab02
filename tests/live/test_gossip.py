"""Tests of gossip between five real nodes that have one seed."""

import random
import signal
from collections.abc import AsyncIterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import pytest_twisted

from tests.support.processes import (
    NO_TIMEOUT,
    SMALL_RING,
    Cluster,
    NoAnswer,
    Process,
    gather,
    merge_settings,
    reactor,
    until,
)
from tests.support.running_clients import RunningClients

pytestmark = [pytest.mark.live, pytest.mark.long]

NAMES = ("n1", "n2", "n3", "n4", "n5")
CLIENTS = 16
SECRET = "seven words nobody else has ever said"
SETTINGS = {"cluster": {"secret": SECRET}}
SLOW_PROBES = {"gossip": {"probe_interval": 1.5, "probe_timeout": 0.5, "probe_deadline": 1.4}}
"""The tests allow no false suspicion, so a probe must outlast the pauses of a busy machine."""
BAD_NEWS = ("suspected", "failed")


def alone(cluster: Cluster, *seeds: str) -> None:
    """Make these the only seeds of all nodes."""
    for node in cluster.nodes.values():
        node.configure([cluster[seed].cluster for seed in seeds])


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """Five nodes whose only seed is n1. Each test leaves them running and complete."""
    settings = merge_settings(SETTINGS, SMALL_RING, NO_TIMEOUT, SLOW_PROBES)
    made = Cluster(tmp_path_factory.mktemp("gossip"), NAMES, settings)
    alone(made, "n1")
    try:
        await made.start()
        await made.steady()
        yield made
        assert made.tracebacks() == ""
    finally:
        await made.close()


def now() -> str:
    """Return the time in the format of events."""
    return datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


async def events(cluster: Cluster, name: str, since: str) -> list[tuple[str, str]]:
    """Return the events that a node has seen since then, each as member and event."""
    told = (await cluster.ask(name, "GET", "/v1/cluster")).json()
    return [(e["member"], e["event"]) for e in told["gossip"]["events"] if e["at"] >= since]


async def accused(cluster: Cluster, since: str) -> set[str]:
    """Return the members that any node has held to be suspect or dead."""
    return {
        member
        for name in cluster.nodes
        for member, event in await events(cluster, name, since)
        if event in BAD_NEWS
    }


async def metric(cluster: Cluster, name: str, metric: str, *labels: str) -> float:
    """Return the sum over the lines of a metric that have all these labels."""
    text = (await cluster.ask(name, "GET", "/metrics")).body.decode()
    return sum(
        float(line.rsplit(" ", 1)[1])
        for line in text.splitlines()
        if line.startswith(metric) and all(label in line for label in labels)
    )


class Load(RunningClients):
    """Clients that write and read with n=3, r=2, w=2 until they are stopped, each through one node.

    `written` holds the acknowledged bodies. `faults` holds requests that failed or returned wrong
    data.
    """

    def __init__(self, cluster: Cluster, nodes: Sequence[str]) -> None:
        super().__init__(CLIENTS, background_pause_s=0.5)
        self._cluster, self._nodes = cluster, nodes
        self.written: dict[str, bytes] = {}

    async def _client(self, number: int) -> None:
        rng = random.Random(number)
        node = self._nodes[number % len(self._nodes)]
        turn = 0
        while not self._stopping and not self.faults:
            turn += 1
            key, body = f"c{number}/{turn:05}", rng.randbytes(rng.randrange(2000))
            await self._ask(node, "PUT", key, body)
            self.written[key] = body
            key = f"c{number}/{rng.randint(1, turn):05}"
            if await self._ask(node, "GET", key) != self.written[key]:
                self.faults.append(f"{key} is not what was written")
            await self._pause()

    async def _ask(self, node: str, method: str, key: str, body: bytes | None = None) -> bytes:
        counts = "n=3&w=2" if method == "PUT" else "n=3&r=2"
        path = f"/v1/buckets/load/objects/{key}?{counts}"
        try:
            answer = await self._cluster.ask(node, method, path, body)
        except NoAnswer as error:
            self.faults.append(str(error))
            return b""
        self.requests += 1
        if answer.status != 200:
            self.faults.append(f"{method} {key} at {node}: {answer.status} {answer.body!r}")
        return answer.body


async def owners_hold(cluster: Cluster, keys: Sequence[str]) -> None:
    """Check that the owners of each key have the same version of it, and not as a fallback."""

    async def check(part: Sequence[str]) -> None:
        for key in part:
            told = (await cluster.ask("n1", "GET", f"/v1/ring/load/{quote(key)}")).json()
            held = {r["name"]: (r["versions"], r["hint_for"]) for r in told["replicas"]}
            owners = [held[name] for name in told["preference"]]
            assert len(owners) == 3
            assert all(versions and not hints for versions, hints in owners), (key, told)
            assert all(each == owners[0] for each in owners), (key, told)

    await gather(check(keys[i::CLIENTS]) for i in range(CLIENTS))


async def answers_alone(cluster: Cluster, name: str, keys: Sequence[str]) -> None:
    """Wait until a node that is back answers reads with R=1 by itself.

    It does so once it has heard from all peers what it missed. If another node failed before that,
    this would be a second failure.
    """
    for key in keys:
        told = await cluster.ask("n1", "GET", f"/v1/ring/load/{quote(key)}")
        if name in told.json()["preference"]:
            await cluster.own_copy(name, f"/v1/buckets/load/objects/{key}")
            return
    raise AssertionError(f"{name} owns no key")


@pytest_twisted.ensureDeferred
async def test_all_nodes_find_each_other_through_a_single_seed(cluster: Cluster) -> None:
    """They also agree on the ring."""
    told = [(await cluster.ask(name, "GET", "/v1/cluster")).json() for name in NAMES]
    assert {tuple(sorted(m["name"] for m in each["members"])) for each in told} == {NAMES}
    assert len({each["ring_version"] for each in told}) == 1


@pytest_twisted.ensureDeferred
async def test_clients_of_other_nodes_do_not_notice_two_nodes_killed_in_turn(
    cluster: Cluster,
) -> None:
    """The second node is killed when the first one is back.

    In the end every owner has its records.
    """
    await cluster.ask("n1", "PUT", "/v1/buckets/load")
    began = now()
    load = Load(cluster, ("n1", "n2", "n3"))
    load.start()
    await load.more(300)
    for victim in ("n4", "n5"):
        cluster[victim].kill()
        await load.more(200)
        await cluster.sees("n1", victim, "dead")
        await load.more(200)
        cluster[victim].start()
        await cluster.together()
        await load.more(100)
        await cluster.no_hints()
        await answers_alone(cluster, victim, sorted(load.written))
    await load.stop()
    assert load.faults == []
    await cluster.no_hints()
    await owners_hold(cluster, sorted(load.written))
    assert await accused(cluster, began) <= {"n4", "n5"}


@pytest_twisted.ensureDeferred
async def test_a_node_that_is_stopped_counts_as_left_and_not_as_failed(cluster: Cluster) -> None:
    """The ring does not change."""
    before = (await cluster.ask("n1", "GET", "/v1/cluster")).json()["ring_version"]
    began = now()
    cluster["n5"].send(signal.SIGTERM)
    others = [name for name in NAMES if name != "n5"]
    for name in others:
        await cluster.sees(name, "n5", "left")
    await cluster["n5"].ended()
    for name in others:
        # Members may still tell that they know the last state of the ring.
        told = await events(cluster, name, began)
        assert [event for event in told if event[1] != "changed"] == [("n5", "left")]
        assert await metric(cluster, name, "dynamo_members", 'liveness="left"') == 1
    assert (await cluster.ask("n1", "GET", "/v1/cluster")).json()["ring_version"] == before
    assert (await cluster.ask("n1", "GET", "/readyz")).status == 200
    cluster["n5"].start()
    await cluster.together()
    # While a busy machine starts it, others may suspect it for a moment.
    assert await accused(cluster, began) <= {"n5"}
    for name in cluster.nodes:
        assert ("n5", "failed") not in await events(cluster, name, began)


@pytest_twisted.ensureDeferred
async def test_a_paused_node_is_found_dead_and_comes_back_by_itself(cluster: Cluster) -> None:
    """No other node is suspected meanwhile, not even by the node that was paused."""
    began = now()
    cluster["n3"].send(signal.SIGSTOP)
    try:
        stopped = reactor.seconds()
        await cluster.sees("n1", "n3", "dead")

        async def look() -> bool:
            return bool(reactor.seconds() - stopped > 3.0)

        await until(look, "three seconds")
    finally:
        cluster["n3"].send(signal.SIGCONT)
    await cluster.together()
    assert await accused(cluster, began) == {"n3"}
    assert "did not run for" in cluster["n3"].log_text()


@pytest_twisted.ensureDeferred
async def test_nodes_with_another_secret_or_cluster_name_are_rejected(
    cluster: Cluster, tmp_path: Path
) -> None:
    """They are not ready, and no member lists them."""
    spy = Process("spy", tmp_path, {**SETTINGS, "cluster": {"secret": "guessed"}})
    other = Process("other", tmp_path, {**SETTINGS, "cluster": {"secret": SECRET, "name": "x"}})
    strangers = (spy, other)
    try:
        for node in strangers:
            node.configure([cluster["n1"].cluster])
            node.start()

        async def refused() -> bool:
            answers = [await cluster.client.ask("GET", f"{n.url}/readyz") for n in strangers]
            assert {answer.status for answer in answers} == {503}
            return all("has another cluster.secret" in a.json()["detail"] for a in answers)

        await until(refused, "both were refused")
        for node in strangers:
            told = (await cluster.client.ask("GET", f"{node.url}/v1/cluster")).json()
            assert [m["name"] for m in told["members"]] == [node.name]
        for name in NAMES:
            assert (await cluster.members(name)).keys() == set(NAMES)
    finally:
        for node in strangers:
            node.kill()


async def restart_with(cluster: Cluster, name: str, secret: Any) -> None:
    """Stop a node as an operator does, and start it with another secret."""
    node = cluster[name]
    node.send(signal.SIGTERM)
    await node.ended()
    node.settings = {**SETTINGS, "cluster": {"secret": secret}}
    node.configure([cluster["n2"].cluster])
    node.start()


@pytest_twisted.ensureDeferred
async def test_a_node_waits_for_its_seed_and_the_secret_can_be_changed_node_by_node(
    tmp_path: Path,
) -> None:
    """During the change, the configuration lists the old secret and the new one.

    The nodes never lose each other.
    """
    cluster = Cluster(tmp_path, ("n1", "n2"), SETTINGS)
    alone(cluster, "n2")
    try:
        cluster["n1"].start()

        async def waits() -> bool:
            answer = await cluster.ask("n1", "GET", "/readyz")
            return answer.status == 503 and "not answered" in answer.json()["detail"]

        await until(waits, "n1 waits for its seed")
        cluster["n2"].start()
        await cluster.together()
        began, new = now(), "eight other words that are not told either"
        for secret in ([SECRET, new], [new, SECRET], new):
            for name in ("n1", "n2"):
                await restart_with(cluster, name, secret)
                await cluster.together()
        assert await accused(cluster, began) == set()
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()
