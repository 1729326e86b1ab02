"""Pauses, kills and partitions real nodes, and checks that no request takes effect twice.

Clients write, delete, read and list a few shared files through `/v1`, the form API and S3. They
often time out early and switch nodes, retrying some requests with an `Idempotency-Key`. Others
delete and immediately recreate buckets.

Nodes are paused for up to 30 s, killed, or have their traffic delayed by a relay. With `--ring`,
nodes also leave and join. After healing, every file is read and listed through every node.

Responses are checked by `tests/soak/harness/answers.py`. A violation prints the file's history, and
sets exit status 1.
"""

import argparse
import asyncio
import json
import random
import sys
import time
from collections import Counter
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import Process, free_port, launch, stop_all
from tests.soak.harness.answers import Answer, Http, Write, find_errors
from tests.soak.harness.relay import Relay

BUCKETS = {
    "kept": {"quorum": "strict"},
    "latest": {"quorum": "strict", "conflicts": "latest"},
    "sloppy": {},
}
KEYS = [f"key{number}" for number in range(5)]
CLIENTS = 5
BUCKET_CLIENTS = 2
PATIENCE_S = (0.6, 2.0, 5.0, 30.0)
"""Seconds after which clients give up. Each request draws one of them."""
PAUSE_S = 0.5
"""Mean time between two requests of a client."""
CONTEXT_CHARS = 1500
"""Longest context that a client may have to send back."""
SETTLE_S = 120.0
"""Time in which the cluster has to be well after the last fault."""
SETTINGS = "gossip: {{profile: local}}\nadvertise: {{cluster: 127.0.0.1:{port}}}\n"


class Run:
    """The cluster, what clients did to it, and what was wrong."""

    def __init__(self, folder: Path, rng: random.Random) -> None:
        self.folder, self.rng, self.began = folder, rng, time.monotonic()
        self.http = Http()
        self.nodes: dict[str, Process] = {}
        self.started: list[Process] = []
        self.s3_ports: dict[str, int] = {}
        self.relays: dict[str, Relay] = {}
        self.writes: dict[tuple[str, str], list[Write]] = {}
        self.counts: Counter[str] = Counter()
        self.errors = 0
        self.running = True
        self.disturbed = ""
        """The node that had the last fault."""

    def now(self) -> float:
        return time.monotonic() - self.began

    def tell(self, text: str) -> None:
        print(f"{self.now():8.2f} {text}", flush=True)

    def report(self, text: str) -> None:
        self.errors += 1
        self.tell(f"WRONG: {text}")

    async def add(self) -> None:
        """Start a new node with an empty disk."""
        name, api, cluster = f"n{len(self.started) + 1}", free_port(), free_port()
        relay = self.relays[name] = Relay(free_port(), cluster)
        await relay.start()
        self.s3_ports[name] = free_port()
        seeds = [each.port for each in self.relays.values()]
        more = SETTINGS.format(port=relay.port)
        node = launch(self.folder, name, (api, cluster), seeds, more, s3_port=self.s3_ports[name])
        self.nodes[name] = node
        self.started.append(node)

    def any_node(self) -> str:
        """Return the name of a random node, often of the one that had the last fault."""
        if self.disturbed in self.nodes and self.rng.random() < 0.3:
            return self.disturbed
        return self.rng.choice(list(self.nodes))

    async def settle(self) -> None:
        """Wait until all nodes say that all is well."""
        end, told = self.now() + SETTLE_S, [b""]
        while self.now() < end:
            ports = [node.port for node in self.nodes.values()]
            answers = [await self.http.ask(port, "GET", "/v1/problems") for port in ports]
            told = [answer.body for answer in answers]
            found = [
                answer.json()["problems"] if answer.status == 200 else [{}] for answer in answers
            ]
            if all(each.get("severity") == "note" for problems in found for each in problems):
                return
            await asyncio.sleep(1.0)
        self.report(f"the cluster is not well after {SETTLE_S:.0f} s: {told}")


class Client:
    """A client that uses the same files as the others."""

    def __init__(self, run: Run, number: int) -> None:
        self.run, self.number, self.http = run, number, Http()
        self.rng = random.Random(run.rng.random())
        self.contexts: dict[tuple[str, str], tuple[str, frozenset[str]]] = {}
        """The context that was last read of each file, and the versions that it covers."""
        self._count = 0

    async def work(self) -> None:
        while self.run.running:
            bucket, key = self.rng.choice(list(BUCKETS)), self.rng.choice(KEYS)
            kind = self.rng.choices(["read", "write", "list"], [45, 50, 5])[0]
            if kind == "read":
                await self.read(bucket, key, self.run.any_node())
            elif kind == "write":
                await self._write(bucket, key)
            else:
                await self.list(bucket, self.run.any_node())
            await asyncio.sleep(self.rng.expovariate(1.0 / PAUSE_S))

    async def _ask(self, kind: str, port: int, method: str, path: str, **more: Any) -> Answer:
        answer = await self.http.ask(port, method, path, **more)
        self.run.counts[f"{kind} {answer.status or 'no answer'}"] += 1
        return answer

    async def read(self, bucket: str, key: str, node: str, *, is_last: bool = False) -> None:
        """Read all versions of a file, and check them. `is_last` says that the faults are over."""
        run, begun = self.run, self.run.now()
        port, path = run.nodes[node].port, f"/v1/buckets/{bucket}/objects/{key}"
        patience = 30.0 if is_last else self.rng.choice(PATIENCE_S)
        answer = await self._ask("read", port, "GET", path, patience=patience)
        if answer.status == 200:
            shown = [_id(answer)]
        elif answer.status == 409:
            ids = [version["id"] for version in answer.json()["versions"]]
            versions = [await self.http.ask(port, "GET", f"{path}?version={each}") for each in ids]
            if any(version.status != 200 for version in versions):
                return  # One of them was replaced meanwhile.
            shown = [_id(version) for version in versions]
        elif answer.status == 404 and b"no_such_file" in answer.body:
            shown = []
        else:
            if is_last or answer.status == 404:
                run.report(f"{node} says of {bucket}/{key}: {answer.status} {answer.body!r}")
            return
        context = answer.headers.get("x-dynamo-context", "")
        self.contexts[bucket, key] = (context, frozenset(shown))
        if len(context) > CONTEXT_CHARS:
            run.report(f"the context of {bucket}/{key} has {len(context)} characters")
        if is_last or bucket != "sloppy":
            self._check(bucket, key, shown, begun, node)

    def _check(self, bucket: str, key: str, shown: list[str], begun: float, node: str) -> None:
        writes, ended = self.run.writes.get((bucket, key), []), self.run.now()
        found = list(find_errors(writes, shown, begun, ended, latest=bucket == "latest"))
        if found:
            self.run.report(f"{node} shows {shown} of {bucket}/{key} since {begun:.2f}: {found}")
            for write in writes:
                seen = "all" if write.seen is None else sorted(write.seen)
                what = f"{write.id} {'deletes' if write.deletes else 'replaces'} {seen}"
                print(f"         {write.begun:.2f} to {write.ended:.2f} {what}: {write.outcome}")

    async def _write(self, bucket: str, key: str) -> None:
        """Store or delete a file. With an `Idempotency-Key`, try up to three nodes."""
        self._count += 1
        known = self.contexts.pop((bucket, key), None) if self.rng.random() < 0.6 else None
        if bucket == "latest":
            known = None
        write = Write(
            f"w{self.number}-{self._count}",
            deletes=self.rng.random() < 0.35,
            seen=known and known[1],
            begun=self.run.now(),
        )
        self.run.writes.setdefault((bucket, key), []).append(write)
        tries, headers = self.rng.choice([1, 3]), {"X-Dynamo-Context": known[0]} if known else {}
        if tries > 1:
            headers["Idempotency-Key"] = write.id
        answer = Answer(0)
        for _ in range(tries):
            answer = await self._send(write, bucket, key, headers)
            if 200 <= answer.status < 500:
                break
            write.is_doubtful = True
        if 200 <= answer.status < 300:
            write.outcome = "done"
        else:
            write.outcome = "unknown" if write.is_doubtful else "refused"
        write.ended = self.run.now()

    async def _send(self, write: Write, bucket: str, key: str, headers: dict[str, str]) -> Answer:
        node, size = self.run.any_node(), self.rng.choice([10, 10, 10, 100_000])
        body = b"" if write.deletes else f"{write.id}:".encode().ljust(size, b"x")
        port, path = self.run.nodes[node].port, f"/v1/buckets/{bucket}/objects/{key}"
        if bucket == "latest" and self.rng.random() < 0.5:
            port, path = self.run.s3_ports[node], f"/{bucket}/{key}"
        method, patience = "DELETE" if write.deletes else "PUT", self.rng.choice(PATIENCE_S)
        more = {"body": body, "headers": headers, "patience": patience}
        return await self._ask(method.lower(), port, method, path, **more)

    async def list(self, bucket: str, node: str, *, is_last: bool = False) -> None:
        """List a bucket. Check that no file is missing that must exist."""
        run, begun = self.run, self.run.now()
        path = f"/v1/buckets/{bucket}/objects"
        answer = await self._ask("list", run.nodes[node].port, "GET", path)
        if answer.status == 200 and (is_last or bucket != "sloppy"):
            listed = {each["key"] for each in answer.json()["objects"]}
            for key in sorted(set(KEYS) - listed):
                self._check(bucket, key, [], begun, node)


def _id(answer: Answer) -> str:
    return answer.body.partition(b":")[0].decode()


class BucketClient:
    """A client that makes a bucket, stores files there, and deletes it, again and again."""

    def __init__(self, run: Run, number: int) -> None:
        self.run, self.name, self.http = run, f"again{number}", Http()
        self.rng = random.Random(run.rng.random())
        self.life = 0
        self.files: dict[str, bytes] = {}

    async def work(self) -> None:
        while self.run.running:
            self.life += 1
            await self._change(deletes=False)
            for number in range(3):
                await self._store(f"file{number}")
            for _ in range(self.rng.choice([1, 3, 10])):
                await self.check()
                await asyncio.sleep(self.rng.expovariate(1.0))
            if self.run.running:
                self.files.clear()
                await self._change(deletes=True)

    async def _change(self, *, deletes: bool) -> None:
        """Make or delete the bucket. Try one node after the other until one says it is done."""
        status = 0
        while status not in (200, 201, 204, 404, 409):
            node, api = self.run.any_node(), self.rng.choice(["v1", "form", "s3"])
            port, path = self.run.nodes[node].port, f"/v1/buckets/{self.name}"
            method, body, headers = "DELETE" if deletes else "PUT", b"", {}
            if api == "form":
                method, path = "POST", f"/{'delete' if deletes else 'create'}/bucket/"
                body = f"name={self.name}".encode()
                headers = {"Content-Type": "application/x-www-form-urlencoded"}
            elif api == "s3" and not deletes:  # S3 deletes only empty buckets.
                port, path = self.run.s3_ports[node], f"/{self.name}"
            elif deletes:
                path += "?recursive=true"
            patience = self.rng.choice(PATIENCE_S)
            answer = await self.http.ask(port, method, path, body, headers, patience=patience)
            status = answer.status
            self.run.counts[
                f"{'delete' if deletes else 'make'} bucket {status or 'no answer'}"
            ] += 1
            await asyncio.sleep(0.1)

    async def _store(self, key: str) -> None:
        """Store a file. Try one node after the other until one says that it is done."""
        body = f"{key} in life {self.life}".encode()
        headers, status = {"Idempotency-Key": body.decode()}, 0
        while status != 200:
            await asyncio.sleep(0.1)
            node, path = self.run.any_node(), f"/v1/buckets/{self.name}/objects/{key}"
            port = self.run.nodes[node].port
            answer = await self.http.ask(port, "PUT", path, body, headers, patience=5.0)
            status = answer.status
            if status == 404:
                self.run.report(f"{node} does not know {self.name}, made {self.life} times")
                return
        self.files[key] = body

    async def check(self) -> None:
        """Read all files of the bucket."""
        node = self.run.any_node()
        for key, body in self.files.items():
            path = f"/v1/buckets/{self.name}/objects/{key}?quorum=strict"
            answer = await self.http.ask(self.run.nodes[node].port, "GET", path, patience=5.0)
            if answer.status in (200, 409, 404) and answer.body != body:
                told = f"{answer.status} {answer.body!r}"
                self.run.report(f"{node} says of {self.name}/{key}, life {self.life}: {told}")


class Faults:
    """Disturbs the nodes, one or two at a time."""

    def __init__(self, run: Run) -> None:
        self.run, self.rng = run, random.Random(run.rng.random())
        self.counts: Counter[str] = Counter()

    async def work(self) -> None:
        kinds = [self._freeze_one, self._freeze_two, self._flicker, self._kill, self._hold]
        while self.run.running:
            fault = self.rng.choices(kinds, [35, 15, 10, 15, 25])[0]
            self.counts[fault.__name__.strip("_")] += 1
            await fault()
            await asyncio.sleep(self.rng.choice([0.1, 1.0, 5.0]))

    def _some(self, count: int) -> Sequence[str]:
        names = self.rng.sample(list(self.run.nodes), count)
        self.run.disturbed = names[0]
        return names

    def _long(self) -> float:
        """Return a time from 0.1 to 30 seconds. Short ones are as likely as long ones."""
        return float(0.1 * 300 ** self.rng.random())

    async def _freeze(self, names: Sequence[str], seconds: float) -> None:
        self.run.tell(f"freeze {' and '.join(names)} for {seconds:.1f} s")
        # A node may have left the ring since it was chosen.
        nodes = [self.run.nodes[name] for name in names if name in self.run.nodes]
        for node in nodes:
            family = node.family()  # Of a host with several processes, often only one stops.
            is_partly = len(family) > 1 and self.rng.random() < 0.5
            node.freeze([self.rng.choice(family)] if is_partly else family)
        await asyncio.sleep(seconds)
        for node in nodes:
            wake(node)

    async def _freeze_one(self) -> None:
        await self._freeze(self._some(1), self._long())

    async def _freeze_two(self) -> None:
        await self._freeze(self._some(2), self.rng.uniform(0.1, 8.0))

    async def _flicker(self) -> None:
        names = self._some(1)
        for _ in range(10):
            await self._freeze(names, self.rng.uniform(0.05, 1.0))
            await asyncio.sleep(self.rng.uniform(0.01, 0.3))

    async def _hold(self) -> None:
        """Hold back connections to a node. Gossip goes on."""
        (name,), seconds, share = self._some(1), self._long(), self.rng.choice([0.3, 1.0])
        self.run.tell(f"hold back {share:.0%} of the connections to {name} for {seconds:.1f} s")
        await self.run.relays[name].hold(seconds, share)

    async def _kill(self) -> None:
        (name,), seconds = self._some(1), self.rng.choice([0.1, 3.0, 10.0])
        self.run.tell(f"kill {name} for {seconds} s")
        node = self.run.nodes[name]
        node.kill()
        await asyncio.sleep(seconds)
        if name in self.run.nodes:  # It may have left the ring meanwhile.
            node.start()

    async def change_ring(self) -> None:
        """Let one node after the other leave, and start a new one for each."""
        while self.run.running:
            await asyncio.sleep(self.rng.uniform(10.0, 40.0))
            name = self.run.any_node()
            node = self.run.nodes[name]
            answer = await self.run.http.ask(node.port, "POST", "/v1/cluster/leave", b"{}")
            if answer.status != 202:
                continue
            self.run.tell(f"{name} leaves")
            while not await self._has_left(name):
                await asyncio.sleep(1.0)
            del self.run.nodes[name]
            wake(node)
            await asyncio.to_thread(node.stop)
            self.counts["leave and join"] += 1
            await self.run.add()

    async def _has_left(self, name: str) -> bool:
        other = self.rng.choice([each for each in self.run.nodes if each != name])
        port = self.run.nodes[other].port
        members = await placed(self.run.http, port)
        return bool(members) and name not in members


async def placed(http: Http, port: int) -> set[str]:
    """Return the members of the ring, or nothing if it changes or the node does not answer."""
    answer = await http.ask(port, "GET", "/v1/cluster", patience=5.0)
    told = answer.json() if answer.status == 200 else None
    if told is None or told["change"]:
        return set()
    return {member["name"] for member in told["members"] if member["partitions"]}


def wake(node: Process) -> None:
    """Let a process go on that stood still. It may have ended meanwhile."""
    with suppress(ProcessLookupError, FileNotFoundError):
        node.thaw()


async def attack(run: Run, given: argparse.Namespace) -> Counter[str]:
    """Run clients and faults, and check everything in the end. Return the number of faults."""
    for _ in range(given.nodes):
        await run.add()
    await run.settle()
    port = next(iter(run.nodes.values())).port
    while len(await placed(run.http, port)) < given.nodes:
        await asyncio.sleep(0.5)
    for name, properties in BUCKETS.items():
        made = await run.http.ask(
            port, "PUT", f"/v1/buckets/{name}", json.dumps(properties).encode()
        )
        assert made.status == 201, made
    faults = Faults(run)
    clients = [Client(run, number) for number in range(CLIENTS)]
    others = [BucketClient(run, number) for number in range(BUCKET_CLIENTS)]
    work: list[Coroutine[Any, Any, None]] = [client.work() for client in clients]
    work += [client.work() for client in others]
    work += [faults.work(), *([faults.change_ring()] if given.ring else [])]
    together = asyncio.gather(*work)
    await asyncio.wait([together], timeout=given.seconds)
    run.running = False
    await together
    await run.settle()
    run.tell("all faults are over; every file is read through every node")
    for node in list(run.nodes):
        for bucket in BUCKETS:
            for key in KEYS:
                await clients[0].read(bucket, key, node, is_last=True)
            await clients[0].list(bucket, node, is_last=True)
    for client in others:
        await client.check()
    # The relays end with the connections of the nodes.
    await asyncio.to_thread(stop_all, run.started)
    return faults.counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=300.0, help="how long the faults last")
    parser.add_argument("--nodes", type=int, default=4)
    parser.add_argument("--ring", action="store_true", help="let nodes leave and join as well")
    parser.add_argument("--seed", type=int, default=1, help="random seed")
    parser.add_argument("--folder", type=Path, help="an empty folder that keeps data and logs")
    given = parser.parse_args()
    with scratch_folder() as made:
        run = Run(given.folder or made, random.Random(given.seed))
        try:
            faults = asyncio.run(attack(run, given))
        finally:
            for node in run.started:
                wake(node)
            stop_all(run.started)
    for counts in (run.counts, faults):
        print(", ".join(f"{what}: {count}" for what, count in sorted(counts.items())))
    print(f"{run.counts.total()} requests, {faults.total()} faults, {run.errors} wrong answers")
    sys.exit(bool(run.errors))


if __name__ == "__main__":
    main()
