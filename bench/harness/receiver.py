"""A webhook receiver that tracks the latest state of each file.

    python -m bench.harness.receiver PORT

It rejects every third request to `/flaky`, and only counts requests to `/`. GET returns the counts
and the ETag of each existing file.
"""

import asyncio
import json
import sys
from collections import Counter
from typing import Any
from urllib.parse import unquote_plus

from httptools import HttpRequestParser

states: dict[str, tuple[str, str]] = {}
"""The sequencer and the ETag of each file. The ETag of a deleted file is empty."""

counts: Counter[str] = Counter()


class Connection(asyncio.Protocol):
    def connection_made(self, transport: Any) -> None:
        self.transport, self.parser = transport, HttpRequestParser(self)
        self.path = self.body = b""

    def data_received(self, data: bytes) -> None:
        self.parser.feed_data(data)

    def on_url(self, url: bytes) -> None:
        self.path += url

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        status, answer = 200, b""
        if self.parser.get_method() == b"GET":
            files = {key: etag for key, (_, etag) in states.items() if etag}
            answer = json.dumps({"files": files, "counts": counts}).encode()
        elif self.path == b"/flaky":
            counts["requests"] += 1
            status = take(self.body) if counts["requests"] % 3 else 500
        self.path = self.body = b""
        head = b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n" % (status, len(answer))
        self.transport.write(head + answer)


def take(body: bytes) -> int:
    """Note the events of a request, and return the status of the answer."""
    for record in json.loads(body)["Records"]:
        about = record["s3"]["object"]
        key, state = unquote_plus(about["key"]), (about["sequencer"], about.get("eTag", ""))
        states[key] = max(states.get(key, state), state)
        counts["events"] += 1
    return 200


async def main() -> None:
    loop = asyncio.get_running_loop()
    await (await loop.create_server(Connection, "127.0.0.1", int(sys.argv[1]))).serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
