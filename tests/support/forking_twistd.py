"""The program of `tests.support.fork_server`. It works with the package `dynamo` of any release.

Each line of its input is a request in JSON, and it prints a line in response. It ends with its
input, and kills the nodes that are left.
"""

import ctypes
import gc
import json
import os
import signal
import sys
import time
from contextlib import suppress
from importlib import import_module
from pkgutil import resolve_name
from typing import Any

import twisted.internet
from twisted.application.service import IServiceMaker
from twisted.plugin import getPlugins
from twisted.scripts import twistd

from tests.support import forked_workers
from tests.support.fork_server import die_with_parent

CONSOLE_MODULES = ("dynamo.features.console.api", "dynamo.api.console_api")
"""The module that reads the files of the console, now and before release 0.4.0."""
LAZY_MODULES = ("dynamo.node.s3_port", "encodings.idna")
"""Modules that a node imports when it needs them. Releases before 0.4.0 lack the first."""
SETTINGS = {"listen": {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}}
PR_SET_THP_DISABLE = 41


def preload() -> None:
    """Do once what each node would do at its start."""
    gc.disable()
    import_module("dynamo.tap")
    import_module("dynamo.node")
    for name in LAZY_MODULES:
        with suppress(ModuleNotFoundError):
            import_module(name)
    # The first configuration makes a node inspect the types of all settings.
    import_module("dynamo.config").build(SETTINGS)
    for name in sys.modules.keys() & CONSOLE_MODULES:
        console = sys.modules[name]
        # Older releases call it `load_files`.
        build_responses = getattr(console, "build_responses", None) or console.load_files
        build_responses()
    list(getPlugins(IServiceMaker))
    # Klein has installed a reactor. The forks must not share its epoll descriptor.
    sys.modules.pop("twisted.internet.reactor", None)
    vars(twisted.internet).pop("reactor", None)
    gc.collect()
    gc.freeze()
    gc.enable()


def serve() -> dict[str, Any] | None:
    """Return a request to start a node in a new fork, or None at the end of the input."""
    running: set[int] = set()
    for request in map(json.loads, sys.stdin):
        if "arguments" in request:
            pid = os.fork()
            if not pid:
                return request
            running.add(pid)
            print(pid, flush=True)
        else:
            pid, status = os.waitpid(request["pid"], request["options"])
            running.discard(pid)
            print(os.waitstatus_to_exitcode(status) if pid else "null", flush=True)
    for pid in running:
        os.kill(pid, signal.SIGKILL)
    return None


def run_node(
    arguments: list[str],
    folder: str,
    log: str,
    environment: dict[str, str],
    forks_workers: bool,
    clock_offset_s: float,
    setup: list[Any],
) -> None:
    os.setsid()
    die_with_parent()
    if sys.platform == "linux":
        # To move its heap to huge pages, a fork would copy all that it shares with this process.
        ctypes.CDLL(None).prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0)
    with open(log, "ab") as output, open(os.devnull, "rb") as nothing:
        for descriptor, file in enumerate((nothing, output, output)):
            os.dup2(file.fileno(), descriptor)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    if clock_offset_s:
        real_time = time.time
        time.time = lambda: real_time() + clock_offset_s
    if setup:
        resolve_name(setup[0])(*setup[1:])
    if forks_workers:
        forked_workers.install()
    sys.argv = ["twistd", *arguments]
    twistd.run()


if __name__ == "__main__":
    preload()
    print("null", flush=True)
    if node_request := serve():
        run_node(**node_request)
