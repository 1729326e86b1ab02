"""A node inside another Twisted program, which stores a file through it.

    python examples/embedded_node.py /tmp/embedded    # a cluster of its own, with its data there

It also runs a node that `dynamo init` has configured, instead of `twistd`:

    DYNAMO_KEY=$(cat data/n1/secrets/first_key) python examples/embedded_node.py node.yaml

`makeNode` returns an ordinary Twisted service. The program that starts it hands in the reactor, the
random numbers and the clock, and may run anything else beside it.
"""

import os
import random
import socket
import sys
import time
from typing import Any

import treq
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater, react

from dynamo.config import Config, build, load
from dynamo.node import makeNode

API = "127.0.0.1:8301"
"""Not the usual port, so that another cluster can run on this machine."""

KEY = os.environ.get("DYNAMO_KEY", "").strip()


def configure(path: str) -> Config:
    """Return the settings in a file, or those of a new node that keeps its data in a folder."""
    if os.path.isfile(path):
        return load(path, host_name=socket.gethostname(), environ=os.environ)
    return build(
        {
            "node": {"name": "embedded", "data_dir": path},
            "listen": {"api": API, "cluster": "127.0.0.1:7301"},
            "access": "local",
        }
    )


async def main(reactor: Any, path: str) -> None:
    config = configure(path)
    node = makeNode(config, reactor=reactor, rng=random.SystemRandom(), wall_clock=time.time)
    node.startService()
    # A node accepts keys without TLS from local clients.
    url = f"http://localhost:{config.listen.api.port}/v1/buckets/notes"
    headers = {"Authorization": f"Bearer {KEY}"} if KEY else {}
    while (await treq.put(url, headers=headers)).code == 503:  # The node is still joining.
        await deferLater(reactor, 0.1)
    file = f"{url}/objects/first"
    await treq.put(file, b"stored by a program that is its own server", headers=headers)
    print(await treq.text_content(await treq.get(file, headers=headers)))
    await node.stopService()


if __name__ == "__main__":
    react(lambda reactor: Deferred.fromCoroutine(main(reactor, sys.argv[1])))
