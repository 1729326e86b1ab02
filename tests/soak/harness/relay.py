"""A relay in front of a node's cluster port, which can hold back single connections.

Other nodes know only the relay's port. It passes on TCP and UDP. What it holds back arrives late,
but complete, as after a fault of the network.
"""

import asyncio
from typing import Any

PIECE = 65536


class Relay:
    """The relay from `port` to the port `target`, both on this machine."""

    def __init__(self, port: int, target: int) -> None:
        self.port, self.target = port, target
        self._gates: set[asyncio.Event] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Open the port."""
        await asyncio.start_server(self._connected, "127.0.0.1", self.port)
        loop = asyncio.get_running_loop()
        await loop.create_datagram_endpoint(
            lambda: _Datagrams(self.target), local_addr=("127.0.0.1", self.port)
        )

    async def hold(self, seconds: float, share: float) -> None:
        """Hold back a part of the open connections for some seconds. `share` is from 0 to 1."""
        held = list(self._gates)[: max(1, round(share * len(self._gates)))]
        for gate in held:
            gate.clear()
        await asyncio.sleep(seconds)
        for gate in held:
            gate.set()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        gate = asyncio.Event()
        gate.set()
        self._gates.add(gate)
        try:
            there, back = await asyncio.open_connection("127.0.0.1", self.target)
            await asyncio.gather(_pass_on(reader, back, gate), _pass_on(there, writer, gate))
        except OSError:
            writer.transport.abort()
        finally:
            self._gates.discard(gate)


async def _pass_on(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, gate: asyncio.Event
) -> None:
    try:
        while data := await reader.read(PIECE):
            await gate.wait()
            writer.write(data)
            await writer.drain()
    finally:
        await gate.wait()
        writer.close()


class _Datagrams(asyncio.DatagramProtocol):
    """Passes datagrams on to `target`. Each sender gets a port of its own, to which answers go."""

    def __init__(self, target: int) -> None:
        self._target = target
        self._ways: dict[Any, asyncio.Future[asyncio.DatagramTransport]] = {}
        self._transport: Any = None

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, sender: Any) -> None:
        if sender not in self._ways:
            self._ways[sender] = asyncio.ensure_future(self._open(sender))
        self._ways[sender].add_done_callback(lambda way: way.result().sendto(data))

    async def _open(self, sender: Any) -> asyncio.DatagramTransport:
        loop = asyncio.get_running_loop()
        way, _ = await loop.create_datagram_endpoint(
            lambda: _Answers(self._transport, sender), remote_addr=("127.0.0.1", self._target)
        )
        return way


class _Answers(asyncio.DatagramProtocol):
    """Passes the answers of the target back to the sender."""

    def __init__(self, back: asyncio.DatagramTransport, sender: Any) -> None:
        self._back, self._sender = back, sender

    def datagram_received(self, data: bytes, _: Any) -> None:
        self._back.sendto(data, self._sender)
