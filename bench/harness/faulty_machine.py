"""A machine for one server of any store, with a link and a disk that can become slow. Needs root.

It is a network namespace behind a relay, and a file system on a loop device.
"""

import fcntl
import multiprocessing
import os
import select
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

from bench.harness.stores import OWN_ADDRESS, Machine

ADDRESS = "192.0.2.2"
DISK_BYTES = 20 << 30
TUNSETIFF = 0x400454CA
TUN_WITHOUT_HEADER = 0x1001
FIFREEZE = 0xC0045877
FITHAW = 0xC0045878

_run = partial(subprocess.run, check=True)


@contextmanager
def stalling(
    freeze: Callable[[], object], thaw: Callable[[], object], stall_s: float, period_s: float
) -> Iterator[None]:
    """Keep something frozen for `stall_s` of every `period_s`."""
    is_done = threading.Event()

    def repeat() -> None:
        while not is_done.wait(period_s - stall_s):
            freeze()
            is_done.wait(stall_s)
            thaw()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()


class FaultyMachine:
    """Exists until `stack` closes. Call `enter_namespace` first."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._stack = stack
        self._delay_s = multiprocessing.RawValue("d", 0.0)
        self.machine = Machine(ADDRESS, folder / "disk", self._connect())
        self._disk = self._mount(folder / "image")

    @contextmanager
    def distant(self, round_trip_s: float) -> Iterator[None]:
        self._delay_s.value = round_trip_s / 2
        yield
        self._delay_s.value = 0.0

    def slow_disk(self, stall_s: float, period_s: float) -> AbstractContextManager[None]:
        """Block writes to the disk for `stall_s` of every `period_s`."""
        control = partial(fcntl.ioctl, self._disk)
        return stalling(partial(control, FIFREEZE), partial(control, FITHAW), stall_s, period_s)

    def _mount(self, image: Path) -> int:
        mount_point = self.machine.disk
        mount_point.mkdir()
        _run(["mkfs.ext4", "-q", image, f"{DISK_BYTES >> 10}k"], stdout=subprocess.DEVNULL)
        _run(["mount", "-o", "loop,noinit_itable", image, mount_point])
        self._stack.callback(_run, ["umount", "--lazy", mount_point])
        return self._open(mount_point, os.O_RDONLY)

    def _connect(self) -> tuple[str, ...]:
        """Create the namespace and its link. Return the command prefix that enters it."""
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._stack.enter_context(holder)
        assert holder.stdout is not None
        holder.stdout.readline()
        prefix = ("nsenter", "--net", "--target", str(holder.pid))
        devices = [self._open_tunnel(name) for name in ("near", "far")]
        _run(["ip", "link", "set", "far", "netns", str(holder.pid)])
        _run([*prefix, "ip", "link", "set", "lo", "up"])
        for enter, name, address in (((), "near", OWN_ADDRESS), (prefix, "far", ADDRESS)):
            _run([*enter, "ip", "address", "add", f"{address}/30", "dev", name])
            _run([*enter, "ip", "link", "set", name, "mtu", "60000", "txqueuelen", "10000", "up"])
            peer_address = ADDRESS if address == OWN_ADDRESS else OWN_ADDRESS
            _run([*enter, "ip", "route", "add", peer_address, "dev", name, "quickack", "1"])
        relay = multiprocessing.get_context("fork").Process(target=self._relay, args=devices)
        relay.start()
        self._stack.callback(relay.join)
        self._stack.callback(relay.kill)
        return prefix

    def _open(self, path: Path, flags: int) -> int:
        descriptor = os.open(path, flags)
        self._stack.callback(os.close, descriptor)
        return descriptor

    def _open_tunnel(self, name: str) -> int:
        device = self._open(Path("/dev/net/tun"), os.O_RDWR)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", name.encode(), TUN_WITHOUT_HEADER))
        return device

    def _relay(self, near: int, far: int) -> None:
        packets: deque[tuple[float, int, bytes]] = deque()
        while True:
            timeout_s = max(packets[0][0] - time.monotonic(), 0) if packets else None
            readable, _, _ = select.select([near, far], [], [], timeout_s)
            for source in readable:
                due_at = time.monotonic() + self._delay_s.value
                packets.append((due_at, far if source == near else near, os.read(source, 1 << 16)))
            while packets and packets[0][0] <= time.monotonic():
                _, destination, packet = packets.popleft()
                os.write(destination, packet)
