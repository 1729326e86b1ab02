"""The stage of a story: whole simulated nodes, a client, and requests that are lost or late."""

import reprlib
from collections.abc import Callable
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import msgspec
from twisted.internet.defer import Deferred, fail

from dynamo.errors import PeerUnreachable
from dynamo.kernel.peers.remote import RemoteReplica
from sim.clients import requests
from sim.clients.http_client import request_bytes
from sim.shell import BUCKET, Cluster
from sim.world.reactor import current_machine
from sim.world.world import API_PORT

STORIES: dict[str, Callable[[], None]] = {}
"""The story that shows each mutant, by the mutant's name."""

WAIT_S = 60.0
LARGE = "x" * 70_000
"""A body that is stored as a chunk."""
REFUSED = "refused"
"""What a client gets from a node that cannot serve it now."""


class WrongAnswer(AssertionError):
    """A client got what it must not get. Any other error says that a story itself is broken."""


def expect(got, *allowed) -> None:
    """Raise `WrongAnswer` unless a client has got one of the allowed results."""
    if got not in allowed:
        right = " or ".join(map(reprlib.repr, allowed))
        raise WrongAnswer(f"A client got {reprlib.repr(got)}, and not {right}.")


def shows(*mutants: str, size: int = 5, partitions: int = 1, processes=1, **bucket):
    """Register a story for these mutants. It gets a `Stage`, and the first nodes of the ranking.

    `bucket` has the properties of the bucket.
    """

    def register(story):
        def play() -> None:
            stage = Stage(size, partitions, processes)
            with stage.intercepting():
                stage.change_bucket("n1", **bucket)
                stage.run(1)
                ranking = stage.world.node("n1").view.ring.ranking(0)
                story(stage, *ranking[: story.__code__.co_argcount - 1])

        play.__name__ = story.__name__
        STORIES.update(dict.fromkeys(mutants, play))
        return story

    return register


class Stage(Cluster):
    """A cluster in which nothing is repaired unless the story says so. Requests are about "k"."""

    def __init__(self, size: int, partitions: int, processes) -> None:
        self._paused = {"sweep", "scrub", "handoff", "antientropy"}
        self._rules: list[tuple] = []
        self.held: list[Callable[[], None]] = []
        """The requests between nodes that are late."""
        ring, repair = {"partitions": partitions}, {"interval": 10.0, "scrub_interval": 10.0}
        super().__init__(size, processes=processes, cluster=ring, repair=repair)
        self._founded = self.view("n1").layout.version
        self.pause_tasks()

    # Clients.

    def send(self, at: str, request: bytes, patience_s: float = 15.0) -> list:
        """Send a request without waiting. Return a list that will get the answer."""
        got: list = []
        place = (self.world.hosts[at].machine.ip, API_PORT)
        self.http_client.send(place, request, timeout_s=patience_s, ending="close").addCallback(
            got.append
        )
        return got

    def answer(self, at: str, request: bytes):
        got = self.send(at, request)
        self.until(lambda: got)
        return got[0]

    def write(self, at: str, body: str | None, **how) -> int:
        """Send `writing(body, **how)`, and return the status."""
        return self.answer(at, writing(body, **how)).status

    def read(self, at: str, key: str = "k", **options):
        """Return the sorted bodies of a file, or `REFUSED`."""
        answer = self.answer(at, self._object_request(b"GET", key, options))
        if answer.status == 200:
            return [answer.body.decode(errors="replace")]
        if answer.status == 409:
            return sorted(body.decode() for body in self.get(key, at=at, **options).siblings)
        return [] if answer.status == 404 else REFUSED

    def names(self, at: str, r: int) -> list[str]:
        """Return the names in a listing."""
        page = self.ask(f"/v1/buckets/{BUCKET}/objects?r={r}", at=at)
        return [entry["key"] for entry in page["objects"]]

    def change_bucket(self, at: str, name: str = BUCKET, **properties) -> int:
        """Create a bucket, or change it if it has other properties."""
        status = self._call(at, b"PUT", path := f"/v1/buckets/{name}", properties)
        return self._call(at, b"PATCH", path, properties) if status == 409 else status

    def delete_bucket(self, at: str, *headers) -> int:
        request = requests.post_fields(b"/delete/bucket/", name=BUCKET)
        lines = b"".join(b"\r\n%s: %s" % header for header in headers)
        return self.answer(at, request.replace(b"\r\n", lines + b"\r\n", 1)).status

    def leave(self, name: str) -> int:
        return self._call(name, b"POST", "/v1/cluster/leave", {"force": True})

    def remove(self, name: str, at: str) -> int:
        return self._call(
            at, b"POST", "/v1/cluster/remove", {"name": name, "force": True, "accept_loss": True}
        )

    def roles(self, at: str) -> dict[str, str]:
        """Return the role of each host, as an operator sees it."""
        return {m["name"]: m["role"] for m in self.ask("/v1/cluster", at=at)["members"]}

    def _call(self, at: str, method: bytes, path: str, told: dict) -> int:
        request = request_bytes(method, path.encode(), [], msgspec.json.encode(told))
        return self.answer(at, request).status

    # Nodes and time.

    def until(self, happened: Callable[[], object]) -> None:
        schedule = self.world.schedule
        assert schedule.run_while(lambda: not happened(), schedule.now + WAIT_S)

    def view(self, name: str):
        return self.world.node(name).view

    def drive(self, name: str):
        return self.world.hosts[name].drive

    def start(self, name: str) -> None:
        super().start(name)
        self.pause_tasks()

    def down(self, *names: str) -> None:
        """Kill hosts, and wait until the others have given them up."""
        for name in names:
            self.kill(name)
        self.agree()

    def up(self, *names: str) -> None:
        """Start hosts, and wait until they serve and are relied on."""
        for name in names:
            self.start(name)
        self.run(0.1)
        self.agree()

    def agree(self) -> None:
        """Wait until each running node serves, and knows which others run."""

        def knows(view, name: str) -> bool:
            is_up = name in self.world.running()
            return view.is_healthy(name) == is_up and not view.is_suspected(name)

        def is_agreed() -> bool:
            views = map(self.view, self.world.running())
            return all(v.joined and all(knows(v, n) for n in self.world.names) for v in views)

        self.until(is_agreed)

    def steady(self, at: str) -> None:
        """Wait for the end of the first change of the ring."""
        view = self.view(at)
        self.until(lambda: view.layout.version > self._founded and view.layout.stage == "steady")

    def pause_tasks(self, *tasks: str) -> None:
        """Pause background tasks on all nodes, also after their next start."""
        self._paused.update(tasks)
        for name in self.world.running():
            for task in sorted(self._paused):
                self.world.node(name).background.runner.pause(task)

    def resume_tasks(self, *tasks: str) -> None:
        self._paused.difference_update(tasks)
        for name in self.world.running():
            for task in tasks:
                self.world.node(name).background.runner.resume(task)

    # Requests between nodes. An empty name stands for all nodes.

    def lose(self, *kinds: type, by: str = "", to: str = "") -> None:
        """Let such requests fail from now on."""
        self._rules.insert(0, (kinds, by, to, False))

    def hold(self, *kinds: type, by: str = "", to: str = "") -> None:
        """Let such requests wait for `deliver` from now on."""
        self._rules.insert(0, (kinds, by, to, True))

    def mend(self) -> None:
        """Let all new requests pass."""
        self._rules.clear()

    def release(self) -> None:
        """Send the requests that were held."""
        held, self.held = self.held, []
        for send in held:
            send()

    def deliver(self) -> None:
        """Send the requests that were held, and give them time to arrive."""
        self.release()
        self.run(0.5)

    @contextmanager
    def intercepting(self):
        """Apply `lose` and `hold` while the context is open."""
        call = RemoteReplica.call

        def intercept(replica, op):
            for kinds, by, to, is_held in self._rules:
                if (
                    type(op) in kinds
                    and by in ("", current_machine[0])
                    and to in ("", replica.name)
                ):
                    if not is_held:
                        return fail(PeerUnreachable(replica.name, "did not get the request"))
                    late, reactor = Deferred(), self.world.hosts[current_machine[0]].reactor
                    self.held.append(partial(reactor.call_soon, send, replica, op, late))
                    return late
            return call(replica, op)

        def send(replica, op, late) -> None:
            call(replica, op).addBoth(lambda result: None if late.called else late.callback(result))

        with patch.object(RemoteReplica, "call", intercept):
            yield


def writing(body: str | None, *, key="k", context="", attempt=0, **options) -> bytes:
    """Return a PUT, or without a body a DELETE. An `attempt` numbers the tries of one request."""
    headers = [(b"X-Dynamo-Context", context.encode())] if context else []
    if attempt:
        headers += [(b"amz-sdk-invocation-id", b"1"), (b"amz-sdk-request", b"attempt=%d" % attempt)]
    told = {name: str(value) for name, value in options.items()}
    method = b"DELETE" if body is None else b"PUT"
    return requests.object_request(method, BUCKET, key, told, headers, (body or "").encode())
