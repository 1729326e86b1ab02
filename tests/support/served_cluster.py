"""A simulated cluster whose first node a real browser can reach.

A thread passes the bytes of real connections into the simulated network, and lets virtual time
follow real time. A test skips a long wait with `run`.
"""

import selectors
import socket
import threading
import time
from contextlib import suppress

from twisted.internet.protocol import ClientFactory, Protocol

from dynamo.kernel.model.bucket import BucketProperties
from sim.clients import requests
from sim.shell import Cluster
from sim.world.reactor import Reactor
from sim.world.world import API_PORT

PARTITIONS = 64
STEP_S = 0.01


class ServedCluster(Cluster):
    """While a page is open, use the cluster only inside `with cluster:`, which stops the thread."""

    def __init__(self, size: int = 3, *, sections: dict | None = None, **cluster) -> None:
        super().__init__(size, cluster={"partitions": PARTITIONS, **cluster}, **sections or {})
        self._lock, self._is_closed = threading.Lock(), False
        self._browser = Reactor(self.world.client_machine("browser", 2))
        self._port = socket.create_server(("127.0.0.1", 0))
        self._sockets = selectors.DefaultSelector()
        self._sockets.register(self._port, selectors.EVENT_READ)
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self.url = f"http://127.0.0.1:{self._port.getsockname()[1]}/"

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def fill(self, bucket: str, *keys: str) -> None:
        """Create a bucket with small files."""
        self.send_request("", requests.put_bucket(bucket, BucketProperties()), (201,))
        for key in keys:
            self.send_request(
                "", requests.object_request(b"PUT", bucket, key, {}, [], b"text"), range(200, 300)
            )

    def open(self) -> None:
        """Begin to answer at `url`."""
        self._thread.start()

    def close(self) -> None:
        self._is_closed = True
        self._thread.join()
        for key in list(self._sockets.get_map().values()):
            key.fileobj.close()
        self._sockets.close()

    def _serve(self) -> None:
        before = time.monotonic()
        while not self._is_closed:
            ready = self._sockets.select(STEP_S)
            with self:
                for key, _ in ready:
                    self._accept() if key.data is None else key.data.pass_on()
                now = time.monotonic()
                self.run(min(now - before, 10 * STEP_S))
                before = now

    def _accept(self) -> None:
        real, _ = self._port.accept()
        real.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        node = self.world.hosts["n1"].machine.ip
        self._browser.connectTCP(node, API_PORT, _Relay(real, self._sockets))


class _Relay(Protocol, ClientFactory):
    """Joins a real connection and a simulated one."""

    noisy = False

    def __init__(self, real: socket.socket, sockets: selectors.BaseSelector) -> None:
        self._real, self._sockets = real, sockets

    def buildProtocol(self, address):
        return self

    def clientConnectionFailed(self, connector, reason) -> None:
        self._real.close()

    def connectionMade(self) -> None:
        self._sockets.register(self._real, selectors.EVENT_READ, self)

    def pass_on(self) -> None:
        """Send the node what the browser has sent."""
        data = b""
        with suppress(OSError):
            data = self._real.recv(65536)
        self.transport.write(data) if data else self.transport.abortConnection()

    def dataReceived(self, data: bytes) -> None:
        with suppress(OSError):
            self._real.sendall(data)

    def connectionLost(self, reason) -> None:
        self._sockets.unregister(self._real)
        self._real.close()
