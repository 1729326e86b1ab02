"""Sends admin queries and commands to all processes of this host.

Whichever process receives an admin request queries the others on demand over their cluster ports,
and merges the responses.
"""

from collections.abc import Iterable, Mapping
from math import inf

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import BadRequest
from dynamo.features.multicore.messages import HostAnswer, HostQuestion
from dynamo.kernel.hosts import host_of, process_index_of
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.replica.fan_out import gather_replies
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.wire.message import AnyRequest, PeerReply
from dynamo.ops.processes import HostProcesses

CLUSTER_METRIC_PREFIXES = (b"dynamo_bucket_", b"dynamo_redundancy_")
"""Prefixes of cluster-wide gauges, which only one process reports. Counters are per process."""

TIMEOUT_S = 1.5
"""Timeout for requests to the other processes of this host."""

COMMAND_ATTEMPTS = 3
COMMAND_RETRY_S = 0.25
"""Attempts and retry delay for a command. Stale gossip can briefly mark a process as dead, which
fails requests to it."""


class LocalProcesses(HostProcesses):
    """The processes of this host, addressed by member name."""

    def __init__(self, view: Membership, identity: NodeIdentity, clock: IReactorTime) -> None:
        super().__init__(view.name)
        self._view = view
        self._identity = identity
        self.clock = clock

    def handlers(self) -> dict[type[AnyRequest], Handler]:
        return {HostQuestion: self._handle_query}

    async def _handle_query(self, request: HostQuestion) -> PeerReply:
        if request.topic not in self.topics:
            raise BadRequest(
                "bad_topic", f"{self.process_name} does not support the topic {request.topic!r}."
            )
        return HostAnswer(await self.topics[request.topic](request.argument))

    async def query_others(self, topic: str, argument: str = "") -> dict[str, bytes]:
        return await self._query(self._other_processes().values(), topic, argument)

    async def query_members(
        self, names: Iterable[str], topic: str, argument: str, timeout_s: float
    ) -> dict[str, bytes]:
        return await self._query(map(self._view.replica, names), topic, argument, timeout_s)

    async def query_all(self, topic: str, argument: str = "") -> dict[str, bytes]:
        local_response = await super().query_all(topic, argument)
        return _sort_by_process(local_response | await self.query_others(topic, argument))

    async def command_all(self, topic: str, argument: str) -> tuple[dict[str, bytes], set[str]]:
        recipients = self._other_processes()
        responses = await self.query_all(topic, argument)
        for _ in range(COMMAND_ATTEMPTS - 1):
            if recipients.keys() <= responses.keys():
                break
            await deferLater(self.clock, COMMAND_RETRY_S)
            recipients |= self._other_processes()
            unresponsive = [peer for name, peer in recipients.items() if name not in responses]
            responses |= await self._query(unresponsive, topic, argument)
        return _sort_by_process(responses), recipients.keys() - responses.keys()

    async def query_oldest(self, topic: str, argument: str = "") -> bytes:
        peers = self._other_processes()
        oldest_name = min(
            (self.process_name, *peers),
            key=lambda name: (self._start_time(name), process_index_of(name)),
        )
        responses = await self._query(
            [peers[oldest_name]] if oldest_name in peers else (), topic, argument
        )
        return responses.get(oldest_name) or await self.topics[topic](argument)

    async def metrics_page(self) -> bytes:
        names = (self.process_name, *self._view.layout.names())
        if any(
            process_index_of(name) and host_of(name) == host_of(self.process_name) for name in names
        ):
            return merge_metrics_pages(await self.query_all("metrics"), self.process_name)
        return await super().metrics_page()

    def _other_processes(self) -> dict[str, Replica]:
        """Return the other processes that are up."""
        peers = self._view.peers.by_name.items()
        host = host_of(self.process_name)
        return {
            name: peer.replica
            for name, peer in peers
            if host_of(name) == host and peer.health.receives_requests
        }

    def _start_time(self, name: str) -> float:
        info = (
            self._identity.info(name)
            if name == self.process_name
            else self._view.peers.by_name[name].info
        )
        return inf if info is None else info.started

    async def _query(
        self, peers: Iterable[Replica], topic: str, argument: str, timeout_s: float = TIMEOUT_S
    ) -> dict[str, bytes]:
        calls = {peer.name: peer.call(HostQuestion(topic, argument)) for peer in peers}
        replies, _ = await gather_replies(self.clock, calls, timeout_s)
        return {name: reply.body for name, reply in replies.items()}


def _sort_by_process(responses: dict[str, bytes]) -> dict[str, bytes]:
    return {name: responses[name] for name in sorted(responses, key=process_index_of)}


def merge_metrics_pages(pages: Mapping[str, bytes], local_name: str) -> bytes:
    """Merge the processes' Prometheus pages, taking cluster-wide metrics from `local_name`.

    Other samples get a `process` label. Summing them would hide counter resets from Prometheus.
    """
    families: dict[bytes, list[bytes]] = {}
    for member, page in pages.items():
        label = b'process="%d"' % (process_index_of(member) + 1)
        # A line break in the value of a label is escaped, so this only splits between metrics.
        for family in (b"\n" + page.rstrip(b"\n")).split(b"\n# HELP ")[1:]:
            help_line, type_line, *samples = family.split(b"\n")
            lines = families.setdefault(
                help_line.partition(b" ")[0], [b"# HELP " + help_line, type_line]
            )
            if type_line.endswith(b" counter") or not help_line.startswith(CLUSTER_METRIC_PREFIXES):
                lines += (_add_label(sample, label) for sample in samples)
            elif member == local_name:
                lines += samples
    return b"".join(b"\n".join(lines) + b"\n" for lines in families.values())


def _add_label(sample: bytes, label: bytes) -> bytes:
    name, _, value = sample.rpartition(b" ")
    if name.endswith(b"}"):
        return b"%b,%b} %b" % (name[:-1], label, value)
    return b"%b{%b} %b" % (name, label, value)
