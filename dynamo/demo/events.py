"""Prints the cluster's repair and membership events in the demo."""

from collections.abc import Callable, Collection

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall

from dynamo.demo.client import DemoClient
from dynamo.demo.cluster import DemoCluster

POLL_SECONDS = 1.0
EVENTS_PER_POLL = 20
"""The number of events fetched per poll."""

RING_CHANGES = frozenset(("joined", "left", "removed"))
REPAIRS = frozenset(("hints_delivered", "copies_repaired", "replaced"))


class EventPoller:
    """Polls a node every second, and calls `report(message)` once per event.

    `recovered_nodes` lists the nodes that have been down during this run.
    """

    def __init__(
        self,
        reactor: IReactorTime,
        client: DemoClient,
        cluster: DemoCluster,
        recovered_nodes: Collection[str],
        report: Callable[[str], object],
    ) -> None:
        self._client = client
        self._cluster = cluster
        self._recovered_nodes = recovered_nodes
        self._report = report
        self._reported: set[tuple[str, ...]] = set()
        self._loop = LoopingCall(lambda: Deferred.fromCoroutine(self.poll()))
        self._loop.clock = reactor

    def start(self) -> None:
        self._loop.start(POLL_SECONDS)

    def stop(self) -> None:
        if self._loop.running:
            self._loop.stop()

    async def poll(self) -> None:
        """Fetch the events and report the new ones."""
        nodes = self._cluster.running()
        if not nodes:
            return
        url = f"{nodes[0].url}/v1/events?past={EVENTS_PER_POLL}"
        response = await self._client.request("GET", url, timeout_s=POLL_SECONDS)
        if not response.ok or not self._loop.running:
            return
        for event in reversed(response.field("events")):
            if self._claim_unreported_event(event["kind"], event["node"], event["text"]):
                self._report(event["text"])

    def _claim_unreported_event(self, kind: str, node: str, message: str) -> bool:
        """Return True for a relevant event that has not been reported yet.

        Ring changes are compared without their text, which differs between nodes.
        """
        if kind == "hints_delivered" and node not in self._recovered_nodes:
            return False  # Even a slow response creates a hint.
        event = (kind, node) if kind in RING_CHANGES else (kind, node, message)
        if kind not in RING_CHANGES | REPAIRS or event in self._reported:
            return False
        self._reported.add(event)
        return True
