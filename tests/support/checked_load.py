"""Clients behind a load balancer, which check every answer and never try a second time."""

import random
from collections import Counter
from collections.abc import Mapping, Sequence

from tests.support.processes import Answer, Cluster, NoAnswer, until
from tests.support.running_clients import PAUSE_S, RunningClients

FILES = 12
"""Files that each client writes, replaces and deletes again and again."""
SIZES = (0, 300, 3_000, 60_000, 200_000)


class CheckedLoad(RunningClients):
    """One client for each bucket. It reads through one node, and writes with that context through
    another."""

    def __init__(
        self, cluster: Cluster, buckets: Sequence[str], background_pause_s: float = PAUSE_S
    ) -> None:
        super().__init__(len(buckets), background_pause_s)
        self._cluster, self._buckets = cluster, buckets
        self._open: Counter[str] = Counter()
        self.nodes = list(cluster.nodes)
        """The nodes that get requests."""
        self.files: dict[str, bytes | None] = {}
        """The content of each file by its path, or None if it was deleted."""

    async def more(self, requests: int) -> None:
        await super().more(requests)
        assert self.faults == [], self.faults

    async def stop(self) -> None:
        await super().stop()
        assert self.faults == [], self.faults

    async def drain(self, node: str) -> None:
        """Send no more requests to a node, and wait for those that it has."""

        async def look() -> bool:
            return not self._open[node]

        self.nodes.remove(node)
        await until(look, f"{node} has answered all requests")

    async def _client(self, number: int) -> None:
        rng = random.Random(number)
        while not self._stopping and not self.faults:
            path = f"/v1/buckets/{self._buckets[number]}/objects/load/{rng.randrange(FILES)}"
            wanted = self.files.get(path)
            found = await self._ask(rng, "GET", path, 404 if wanted is None else 200)
            if found is None:
                return
            if wanted is not None and found.body != wanted:
                self.faults.append(f"GET {path}: bytes that were not written last")
            context = {"X-Dynamo-Context": found.headers["x-dynamo-context"]}
            if wanted is not None and rng.random() < 0.3:
                await self._ask(rng, "DELETE", path, 204, None, context)
                self.files[path] = None
            else:
                self.files[path] = rng.randbytes(rng.choice(SIZES))
                await self._ask(rng, "PUT", path, 200, self.files[path], context)
            await self._pause()

    async def _ask(
        self,
        rng: random.Random,
        method: str,
        path: str,
        status: int,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Answer | None:
        node = rng.choice(self.nodes)
        self._open[node] += 1
        try:
            answer = await self._cluster.ask(node, method, path, body, headers)
        except NoAnswer as error:
            self.faults.append(str(error))
            return None
        finally:
            self._open[node] -= 1
        if answer.status != status:
            self.faults.append(f"{method} {path} at {node}: {answer.status} {answer.body[:300]!r}")
            return None
        self.requests += 1
        return answer
