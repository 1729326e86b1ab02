"""A minimal Klein server, the baseline for CPU time per request.

    python -m bench.harness.bare_route PORT

Its only route reads the request body and returns 4 KiB. Like a node, it writes no access log.
"""

from __future__ import annotations

import sys
from typing import Any

from klein import Klein
from twisted.internet import reactor
from twisted.web.server import Site

ANSWER = bytes(range(256)) * 16

app = Klein()
loop: Any = reactor


@app.route("/", methods=["POST"])
def exchange(request: Any) -> bytes:
    """Read the whole body and return 4 KiB."""
    request.content.read()
    return ANSWER


class Quiet(Site):
    """A site without an access log."""

    noisy = False

    def log(self, request: Any) -> None:
        """Write nothing."""


if __name__ == "__main__":
    loop.listenTCP(int(sys.argv[1]), Quiet(app.resource()), interface="127.0.0.1")
    loop.run()
