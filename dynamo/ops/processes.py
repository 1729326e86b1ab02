"""The processes of this host, which the routes for operators ask and give orders to."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

Answerer = Callable[[str], Awaitable[bytes]]
"""Returns this process's answer for the argument of a question."""


class HostProcesses:
    """A host whose only process is `me`. `dynamo.features.multicore` has the general case.

    A question has a topic and an argument. Answers are listed by the names of the processes.
    """

    def __init__(self, me: str) -> None:
        self.me = me
        self.topics: dict[str, Answerer] = {}
        """The function that answers this process's questions about each topic."""

    async def ask_others(self, topic: str, argument: str = "") -> dict[str, bytes]:
        """Return the answers of the other processes. One that gives none in time is left out."""
        return {}

    async def ask_all(self, topic: str, argument: str = "") -> dict[str, bytes]:
        """Return the answers of this process and of the others, in the order of the processes."""
        return {self.me: await self.topics[topic](argument)}

    async def order_all(self, topic: str, argument: str) -> tuple[dict[str, bytes], set[str]]:
        """Return the answers to an order that may be repeated, and the processes that gave none."""
        return await self.ask_all(topic, argument), set()

    async def ask_eldest(self, topic: str, argument: str = "") -> bytes:
        """Return the answer of the process that has run longest, or else that of this one."""
        return await self.topics[topic](argument)

    async def metrics_page(self) -> bytes:
        """Return the answers about `metrics` as one page in Prometheus' text format."""
        return await self.topics["metrics"]("")
