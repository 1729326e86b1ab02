"""Lets a forked node start its workers without importing their modules again. Needs Linux.

The supervisor has threads and a reactor, so it cannot be forked safely. A template process, which
splits off before `twistd` runs, forks each worker instead, and the supervisor adopts it.
"""

import ctypes
import fcntl
import json
import os
import runpy
import socket
import sys
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn

PR_SET_NAME = 15
PR_SET_CHILD_SUBREAPER = 36
MESSAGE_BYTES_MAX = 200_000
DESCRIPTORS_MAX = 64


def install() -> None:
    """Start the template, and replace the call with which Twisted spawns a process."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    supervisor_end, template_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if not os.fork():
        supervisor_end.close()
        _serve(template_end)
    template_end.close()
    os.posix_spawnp = partial(_request_worker, supervisor_end)


def _request_worker(
    template: socket.socket, _program: Any, arguments: Any, environment: Any, **options: Any
) -> int:
    words = list(map(os.fsdecode, arguments))
    descriptors = _map_descriptors(options["file_actions"])
    request = {
        "arguments": words[words.index("-m") + 1 :],
        "environment": {os.fsdecode(name): os.fsdecode(environment[name]) for name in environment},
        "numbers": list(descriptors),
    }
    socket.send_fds(template, [json.dumps(request).encode()], list(descriptors.values()))
    return int(template.recv(MESSAGE_BYTES_MAX))


def _map_descriptors(file_actions: Any) -> dict[int, int]:
    """Return the descriptors that a spawned process would get, by their numbers in it."""
    descriptors = {}
    for number in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):  # It has been closed since.
            if os.get_inheritable(number):
                descriptors[number] = number
    for action, number, *target in file_actions:
        if action == os.POSIX_SPAWN_DUP2:
            descriptors[target[0]] = descriptors.get(number, number)
        else:
            descriptors.pop(number, None)
    return descriptors


def _serve(supervisor: socket.socket) -> NoReturn:
    while True:
        request, descriptors, _, _ = socket.recv_fds(supervisor, MESSAGE_BYTES_MAX, DESCRIPTORS_MAX)
        if not request:
            os._exit(0)
        if _fork_orphan():
            supervisor.send(b"%d" % os.getpid())
            supervisor.close()
            _run_worker(descriptors, **json.loads(request))
        for descriptor in descriptors:
            os.close(descriptor)


def _fork_orphan() -> bool:
    """Return False in this process, and True in a new one once the supervisor has adopted it."""
    reader, writer = os.pipe()
    intermediate = os.fork()
    if intermediate:
        os.waitpid(intermediate, 0)
    elif os.fork():
        os._exit(0)
    os.close(writer)
    os.read(reader, 1)  # This waits until both processes have closed `writer`.
    os.close(reader)
    return not intermediate


def _run_worker(
    descriptors: list[int], numbers: list[int], arguments: list[str], environment: dict[str, str]
) -> NoReturn:
    # A received descriptor may have the number that another one needs.
    copies = [fcntl.fcntl(each, fcntl.F_DUPFD, max(numbers) + 1) for each in descriptors]
    for descriptor in descriptors:
        os.close(descriptor)
    for copy, number in zip(copies, numbers, strict=True):
        os.dup2(copy, number)
        os.close(copy)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = arguments
    # A fork has no command line of its own, so its name tells tests the worker's number.
    ctypes.CDLL(None).prctl(PR_SET_NAME, arguments[-1].encode(), 0, 0, 0)
    runpy.run_module(arguments[0], run_name="__main__")
    sys.exit()
