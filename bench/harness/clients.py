"""A load generator with keep-alive connections, run in a separate process (`start_clients`).

Closed-loop clients slow down with the servers and tend to synchronize, so fixed-rate (open-loop)
load is also supported. Object bodies are derived from key and size; every 32nd GET is verified.
"""

import asyncio
import hashlib
import json
import math
import random
import subprocess
import sys
from collections import deque
from dataclasses import asdict, dataclass, field

from bench.harness.nodes import ROOT, TRUSTING
from tests.support.signing import Signer

SAMPLE_EVERY = 32
STAMP = 32
LATE_S = 60.0
"""Longest time to wait for answers after the last request."""


@dataclass
class Spec:
    """The description of a load."""

    ports: list[int]
    """The servers. The clients are spread over them evenly."""

    path: str

    method: str = "PUT"
    """PUT stores new objects PREFIX/CLIENT-NUMBER below `path`. GET reads random objects of those
    in `stored`. POST always sends to `path`, for the bare Klein route."""

    clients: int = 32

    size: int = 4096
    """Bytes of each object."""

    seconds: float = 0.0

    rate: float = 0.0
    """If this is not 0, so many requests fall due in a second, at random moments (a Poisson
    process). Each goes to the client that has been idle longest. Its response time counts from the
    moment when it fell due, also if it has to wait for a client."""

    tls: bool = False
    prefix: str = ""

    stored: list[tuple[str, int, int]] = field(default_factory=list)
    """Earlier PUT loads, each as its prefix, its number of clients and the objects of each
    client."""

    requests: int = 0
    """If this is not 0, the load ends after so many requests instead of after `seconds`."""

    in_turn: bool = False
    """True if GET reads each object once, one after another, instead of random ones."""

    access_key: tuple[str, str] | None = None
    """The id and the secret of the access key with which requests are signed (AWS version 4)."""

    headers: dict[str, str] = field(default_factory=dict)
    """Further headers of each request. They are not signed."""


@dataclass
class Result:
    """The results of a load."""

    operations: int
    seconds: float
    errors: int
    first_error: str

    verified: int
    """Answers whose bytes were compared and were right."""

    each: int
    """Requests that succeeded for every client. For PUT, each client has stored at least so many
    objects."""

    p50: float
    """The median of the response times in milliseconds. The next three are in milliseconds too."""

    p99: float
    p999: float
    longest: float

    @property
    def rate(self) -> float:
        """Answers in a second."""
        return self.operations / max(self.seconds, 1e-9)


def start_clients(spec: Spec) -> subprocess.Popen[bytes]:
    """Start a load in another process."""
    command = [sys.executable, "-m", "bench.harness.clients", json.dumps(asdict(spec))]
    return subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT)


def finish_clients(process: subprocess.Popen[bytes]) -> Result:
    """Wait for the end of a load, and return its result."""
    printed = process.communicate()[0]
    if process.returncode:
        raise SystemExit("The clients have failed.")
    return Result(**json.loads(printed))


def filler(size: int) -> bytes:
    """Return the part that all bodies of a size have in common. It cannot be compressed."""
    return random.Random(size).randbytes(max(0, size - STAMP))


def body_of(key: str, size: int, rest: bytes) -> bytes:
    """Return the bytes of an object: a stamp that follows from its key, and the filler `rest`."""
    return hashlib.blake2b(key.encode(), digest_size=STAMP // 2).hexdigest().encode()[:size] + rest


class Run:
    """A load while it runs, with all its clients."""

    def __init__(self, spec: Spec) -> None:
        self.spec = spec
        self.loop = asyncio.get_running_loop()
        self.rest = filler(spec.size)
        self.latencies: list[float] = []
        self.errors = self.verified = 0
        self.first_error = ""
        self.done = [0] * spec.clients
        self.left = spec.requests or 1 << 62
        self.open = spec.clients
        self.finished = self.loop.create_future()
        self.began = self.ended = 0.0
        self.until = math.inf
        self.idle: deque[Client] = deque()
        self.due: deque[float] = deque()
        """The moments at which the requests fell due that wait for a client."""
        self.is_arriving = bool(spec.rate)

    async def go(self) -> Result:
        spec = self.spec
        clients = [Client(self, number) for number in range(spec.clients)]
        await asyncio.gather(*(client.connect() for client in clients))
        self.began = self.ended = self.loop.time()
        for client in clients:
            self.employ(client)
        if not spec.requests:
            self.until = self.began + spec.seconds
        if spec.rate:
            await self.let_requests_arrive()
        limit = LATE_S + (3600 * 6 if spec.requests else spec.seconds)
        try:
            await asyncio.wait_for(self.finished, limit)
        except TimeoutError:
            self.fault(f"{self.open} clients were never answered")
        times = sorted(self.latencies) or [0.0]

        def share(part: float) -> float:
            return times[min(len(times) - 1, int(part * len(times)))] * 1000

        return Result(
            operations=len(self.latencies),
            seconds=self.ended - self.began,
            errors=self.errors,
            first_error=self.first_error,
            verified=self.verified,
            each=min(self.done),
            p50=share(0.5),
            p99=share(0.99),
            p999=share(0.999),
            longest=times[-1] * 1000,
        )

    def employ(self, client: Client) -> None:
        """Let a client that has no open request send the next one, wait for it, or end."""
        self.left -= 1
        if self.due:
            client.send(self.due.popleft())
        elif self.is_arriving:
            self.idle.append(client)
        elif not self.spec.rate and self.left >= 0 and self.loop.time() < self.until:
            client.send(self.loop.time())
        else:
            client.close()

    async def let_requests_arrive(self) -> None:
        """Let requests fall due at the fixed rate, whether or not earlier ones are answered."""
        rng, at = random.Random(), self.began
        while (at := at + rng.expovariate(self.spec.rate)) < self.until:
            await asyncio.sleep(at - self.loop.time())
            self.due.append(at)
            if self.idle:
                self.employ(self.idle.popleft())
        self.is_arriving = False
        while self.idle:
            self.employ(self.idle.popleft())

    def end(self) -> None:
        """Record that a client has finished."""
        self.open -= 1
        if not self.open and not self.finished.done():
            self.finished.set_result(None)

    def fault(self, text: str) -> None:
        """Count an error."""
        self.errors += 1
        self.first_error = self.first_error or text


class Client(asyncio.Protocol):
    """A client with its connection."""

    transport: asyncio.Transport

    def __init__(self, run: Run, number: int) -> None:
        spec = run.spec
        self.run, self.number = run, number
        self.port = spec.ports[number % len(spec.ports)]
        self.rng = random.Random(f"{spec.prefix}:{number}:{spec.method}")
        self.host = f" HTTP/1.1\r\nHost: 127.0.0.1:{self.port}\r\n".encode()
        self.host += "".join(f"{name}: {text}\r\n" for name, text in spec.headers.items()).encode()
        self.length = b"Content-Length: %d\r\n\r\n" % spec.size
        self.weights = [clients * each for _, clients, each in spec.stored]
        self.head = b""
        self.pieces: list[bytes] = []
        self.missing = -1
        self.status = 0
        self.key = ""
        self.due_at = 0.0
        self.over = False

    async def connect(self) -> None:
        tls = TRUSTING if self.run.spec.tls else None
        await self.run.loop.create_connection(lambda: self, "127.0.0.1", self.port, ssl=tls)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        transport.set_write_buffer_limits(high=1 << 30)

    def connection_lost(self, error: Exception | None) -> None:
        if not self.over:
            self.over = True
            self.run.fault(f"connection lost: {error}")
            self.run.end()

    def close(self) -> None:
        if not self.over:
            self.over = True
            self.run.end()
            self.transport.close()

    def send(self, due_at: float) -> None:
        spec = self.run.spec
        self.head, self.pieces, self.missing = b"", [], -1
        self.due_at = due_at
        if spec.method == "GET":
            self.key = self.pick()
            line = f"GET {spec.path}{self.key}".encode()
            request = b"".join((line, self.host, self.signed(b""), b"\r\n"))
        elif spec.method == "PUT":
            self.key = f"{spec.prefix}/{self.number}-{self.run.done[self.number]}"
            line = f"PUT {spec.path}{self.key}".encode()
            body = body_of(self.key, spec.size, self.run.rest)
            request = b"".join((line, self.host, self.signed(body), self.length, body))
        else:
            body = body_of("", spec.size, self.run.rest)
            request = b"".join((b"POST ", spec.path.encode(), self.host, self.length, body))
        self.transport.write(request)

    def signed(self, body: bytes) -> bytes:
        """Return the header lines with the signature of the next request, if it needs one."""
        spec = self.run.spec
        if spec.access_key is None:
            return b""
        signer = Signer(*spec.access_key, f"127.0.0.1:{self.port}")
        headers = signer.headers(spec.method, spec.path + self.key, body)
        return "".join(f"{name}: {value}\r\n" for name, value in headers.items()).encode()

    def pick(self) -> str:
        if self.run.spec.in_turn:
            return self.next_in_turn()
        prefix, clients, each = self.rng.choices(self.run.spec.stored, self.weights)[0]
        return f"{prefix}/{self.rng.randrange(clients)}-{self.rng.randrange(each)}"

    def next_in_turn(self) -> str:
        """Return the next object of this client. Together the clients read all of them once."""
        at = self.run.done[self.number] * self.run.spec.clients + self.number
        at %= sum(self.weights)
        for (prefix, clients, _), objects in zip(self.run.spec.stored, self.weights, strict=True):
            if at < objects:
                return f"{prefix}/{at % clients}-{at // clients}"
            at -= objects
        raise AssertionError

    def data_received(self, data: bytes) -> None:
        if self.missing < 0:
            self.head += data
            end = self.head.find(b"\r\n\r\n")
            if end < 0:
                return
            head, data = self.head[:end].lower(), self.head[end + 4 :]
            self.status = int(head[9:12])
            at = head.find(b"\r\ncontent-length:")
            self.missing = int(head[at + 17 :].split(b"\r\n", 1)[0]) if at >= 0 else 0
        self.pieces.append(data)
        self.missing -= len(data)
        if self.missing <= 0:
            self.answered()

    def answered(self) -> None:
        run = self.run
        run.ended = run.loop.time()
        if not 200 <= self.status < 300:
            text = b"".join(self.pieces)[:200].decode("utf-8", "replace")
            run.fault(f"{self.status} {self.key} {text}")
            run.employ(self)
            return
        run.latencies.append(run.ended - self.due_at)
        run.done[self.number] += 1
        if run.spec.method == "GET" and run.done[self.number] % SAMPLE_EVERY == 1:
            self.verify()
        run.employ(self)

    def verify(self) -> None:
        wanted = body_of(self.key, self.run.spec.size, self.run.rest)
        got = hashlib.sha256(b"".join(self.pieces)).digest()
        if got == hashlib.sha256(wanted).digest():
            self.run.verified += 1
        else:
            self.run.fault(f"{self.key} has other bytes than were put")


async def main() -> None:
    print(json.dumps(asdict(await Run(Spec(**json.loads(sys.argv[1]))).go())))


if __name__ == "__main__":
    asyncio.run(main())
