"""The interface through which operator routes query and control all processes of a host."""

from collections.abc import Awaitable, Callable, Iterable

QueryHandler = Callable[[str], Awaitable[bytes]]
"""Handles a query in this process: takes its argument and returns the encoded response."""


class HostProcesses:
    """The single-process implementation, which `dynamo.features.multicore` extends.

    A query has a topic and an argument. Responses are keyed by process name.
    """

    def __init__(self, process_name: str) -> None:
        self.process_name = process_name
        self.topics: dict[str, QueryHandler] = {}
        """This process's handler for each topic."""

    async def query_others(self, topic: str, argument: str = "") -> dict[str, bytes]:
        """Query the other processes, omitting those that time out."""
        return {}

    async def query_members(
        self, names: Iterable[str], topic: str, argument: str, timeout_s: float
    ) -> dict[str, bytes]:
        """Query processes of any host, omitting those that fail or time out."""
        return {}

    async def query_all(self, topic: str, argument: str = "") -> dict[str, bytes]:
        """Query all processes, including this one. Responses are in process order."""
        return {self.process_name: await self.topics[topic](argument)}

    async def command_all(self, topic: str, argument: str) -> tuple[dict[str, bytes], set[str]]:
        """Send an idempotent command to all processes. Return responses and non-responders."""
        return await self.query_all(topic, argument), set()

    async def query_oldest(self, topic: str, argument: str = "") -> bytes:
        """Query the longest-running process, falling back to this one."""
        return await self.topics[topic](argument)

    async def metrics_page(self) -> bytes:
        """Return the metrics of all processes in Prometheus text format."""
        return await self.topics["metrics"]("")
