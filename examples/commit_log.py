"""A log to which many programs append, and which all read in the same order.

    make run                                  # three nodes on this machine
    python examples/commit_log.py "pay 10" "pay 20"
    python examples/commit_log.py             # shows the log

For a cluster with keys, set NODE, DYNAMO_KEY and DYNAMO_CA as in docs/API.md.

Each entry is a file whose name is its number. A program appends by making the next file with
`If-None-Match: *`. If another was faster, the answer is 412, and it tries the number after that. So
the log has no gaps, and no entry is replaced. Delta Lake and Lance commit in this way.
"""

from __future__ import annotations

import os
import ssl
import sys
import time
import urllib.error
import urllib.request
import uuid

BUCKET = os.environ.get("NODE", "http://localhost:8001") + "/v1/buckets/commits"
KEY = os.environ.get("DYNAMO_KEY", "").strip()
TLS = ssl.create_default_context(cafile=os.environ.get("DYNAMO_CA"))
TRIES = 5


def request(
    method: str, path: str, body: bytes | None, headers: dict[str, str]
) -> tuple[int, bytes]:
    """Return the status and the body of an answer. Try again if the node is busy."""
    asked = urllib.request.Request(BUCKET + path, body, headers, method=method)
    if KEY:
        asked.add_header("Authorization", f"Bearer {KEY}")
    for _ in range(TRIES):
        try:
            answer = urllib.request.urlopen(asked, timeout=30, context=TLS)
        except urllib.error.HTTPError as error:
            answer = error
        except OSError as error:
            raise SystemExit(f"No node answers at {BUCKET}: {error}") from None
        if answer.status != 503:
            break
        time.sleep(1)
    if answer.status == 403 and not KEY:
        raise SystemExit("This cluster asks for an access key. Set DYNAMO_KEY to ID.SECRET.")
    if answer.status not in (200, 201, 404, 412):
        raise SystemExit(f"{method} {BUCKET}{path} has failed: {answer.read().decode()}")
    return answer.status, answer.read()


def read(log: list[str]) -> None:
    """Add the entries to `log` that it does not have yet."""
    while True:
        status, body = request("GET", f"/objects/{len(log):020}", None, {})
        if status == 404:
            return
        log.append(body.decode())


def append(log: list[str], entry: str) -> None:
    """Append an entry behind all others."""
    while True:
        read(log)  # A real program would check here that its entry still fits those before it.
        # A write may be stored although its answer is 503. With this key, the next try then gets
        # the answer to the first one, and not 412. Otherwise the entry would be appended twice.
        headers = {"If-None-Match": "*", "Idempotency-Key": str(uuid.uuid4())}
        if request("PUT", f"/objects/{len(log):020}", entry.encode(), headers)[0] < 300:
            log.append(entry)
            return


if __name__ == "__main__":
    settings = b'{"conflicts": "latest", "quorum": "strict"}'
    request("PUT", "", settings, {"Content-Type": "application/json"})
    entries: list[str] = []
    for argument in sys.argv[1:]:
        append(entries, argument)
    read(entries)
    for number, text in enumerate(entries):
        print(number, text)
