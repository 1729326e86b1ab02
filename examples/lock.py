"""A lock with a fencing token, for programs on several machines.

    make run                                  # three nodes on this machine
    . .venv/bin/activate
    python examples/lock.py alice             # takes the lock, writes a report, frees the lock

For a cluster with keys, set NODE, DYNAMO_KEY and DYNAMO_CA as in docs/reference/api.md.

The lock is a file. A program takes it with a conditional write, which only one can win. It keeps
the lock for `LEASE_S` seconds at most, so that a program that has died blocks nobody for ever.

But a program that was only slow still believes that it has the lock. So each holder gets a token,
which is higher than all before it. The report remembers the token of its last writer, and nobody
replaces it with a lower one. So a slow holder cannot undo the work of a later one.
"""

import json
import os
import sys
import time
from typing import Any

from dynamo.client import Client, Failure

NODE = os.environ.get("NODE", "http://localhost:8001")
LEASE_S = float(os.environ.get("LEASE_S", "10"))
client = Client(NODE)


def request(method: str, path: str, content: Any = None, **headers: str) -> tuple[int, Any, str]:
    """Send JSON to a path in the lock's bucket. Return the status, the content and the ETag.

    The client retries with an idempotency key, so a repeated write gets the first one's response.
    """
    fields = {name.replace("_", "-"): value for name, value in headers.items()}
    body = None if content is None else json.dumps(content).encode()
    if body is not None:
        fields["Content-Type"] = "application/json"
    answer = client.request(method, f"/v1/buckets/locks{path}", body, fields, accept=(404, 412))
    return answer.status, answer.json(), answer.headers.get("ETag", "")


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


def main() -> None:
    if len(sys.argv) != 2:
        raise SystemExit("Give your name: python examples/lock.py alice")
    client.create_bucket("locks", conflicts="latest", quorum="strict")
    mine = acquire(sys.argv[1])
    if not write_report(mine, f"Written by {sys.argv[1]}."):
        raise SystemExit(f"Token {mine} is too old. Another has taken the lock meanwhile.")
    release(mine)
    print(f"{sys.argv[1]} has written the report with token {mine}.")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        raise SystemExit(str(failure)) from None
