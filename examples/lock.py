"""A lock with a fencing token, for programs on several machines.

    make run                                  # three nodes on this machine
    python examples/lock.py alice             # takes the lock, writes a report, frees the lock

For a cluster with keys, set NODE, DYNAMO_KEY and DYNAMO_CA as in docs/API.md.

The lock is a file. A program takes it with a conditional write, which only one can win. It keeps
the lock for `LEASE_S` seconds at most, so that a program that has died blocks nobody for ever.

But a program that was only slow still believes that it has the lock. So each holder gets a token,
which is higher than all before it. The report remembers the token of its last writer, and nobody
replaces it with a lower one. So a slow holder cannot undo the work of a later one.
"""

from __future__ import annotations

import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.request
import uuid
from typing import Any

BUCKET = os.environ.get("NODE", "http://localhost:8001") + "/v1/buckets/locks"
KEY = os.environ.get("DYNAMO_KEY", "").strip()
TLS = ssl.create_default_context(cafile=os.environ.get("DYNAMO_CA"))
LEASE_S = float(os.environ.get("LEASE_S", "10"))
TRIES = 5


def request(method: str, path: str, content: Any = None, **headers: str) -> tuple[int, Any, str]:
    """Return the status, the content and the ETag of an answer. Try again if the node is busy.

    All tries have one `Idempotency-Key`, so a repeated write gets the answer of the first try.
    """
    fields = {name.replace("_", "-"): value for name, value in headers.items()}
    body = None if content is None else json.dumps(content).encode()
    if body is not None:
        fields |= {"Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4())}
    if KEY:
        fields["Authorization"] = f"Bearer {KEY}"
    asked = urllib.request.Request(BUCKET + path, body, fields, method=method)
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
    found = json.load(answer)
    if answer.status not in (200, 201, 404, 412):
        raise SystemExit(f"{method} {BUCKET}{path} has failed: {found}")
    return answer.status, found, answer.headers.get("ETag", "")


def read(name: str) -> tuple[dict[str, Any], str]:
    """Return the content of a file and its ETag. Both are empty if there is no file."""
    status, content, etag = request("GET", f"/objects/{name}")
    return (content, etag) if status == 200 else ({}, "")


def replace(name: str, etag: str, content: dict[str, Any]) -> bool:
    """Write a file if it is still as it was read. Return False if another has changed it."""
    condition = {"If_Match": etag} if etag else {"If_None_Match": "*"}
    return request("PUT", f"/objects/{name}", content, **condition)[0] < 300


def acquire(holder: str) -> int:
    """Wait for the lock, take it, and return the token."""
    seen, since = "", 0.0
    while True:
        lock, etag = read("lock")
        if etag != seen:
            seen, since = etag, time.monotonic()  # So the clocks of the machines need not agree.
        if not lock.get("holder") or time.monotonic() - since > LEASE_S:
            token: int = lock.get("token", 0) + 1
            if replace("lock", etag, {"holder": holder, "token": token}):
                return token
        time.sleep(0.1)


def release(token: int) -> None:
    """Free the lock, unless another has taken it. The file stays, as it has the last token."""
    lock, etag = read("lock")
    if lock["token"] == token:
        replace("lock", etag, {"holder": None, "token": token})


def write_report(token: int, text: str) -> bool:
    """Replace the report. Return False if a later holder of the lock has written it."""
    while True:
        report, etag = read("report")
        if report.get("token", 0) > token:
            return False
        if replace("report", etag, {"token": token, "text": text}):
            return True


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit("Give your name: python examples/lock.py alice")
    request("PUT", "", {"conflicts": "latest", "quorum": "strict"})
    mine = acquire(sys.argv[1])
    if not write_report(mine, f"Written by {sys.argv[1]}."):
        raise SystemExit(f"Token {mine} is too old. Another has taken the lock meanwhile.")
    release(mine)
    print(f"{sys.argv[1]} has written the report with token {mine}.")
