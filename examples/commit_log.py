"""A log to which many programs append, and which all read in the same order.

    make run                                  # three nodes on this machine
    . .venv/bin/activate
    python examples/commit_log.py "pay 10" "pay 20"
    python examples/commit_log.py             # shows the log

For a cluster with keys, set NODE, DYNAMO_KEY and DYNAMO_CA as in docs/reference/api.md.

Each entry is a file whose name is its number. A program appends by making the next file with
`If-None-Match: *`. If another was faster, the status is 412, and it tries the number after that. So
the log has no gaps, and no entry is replaced. Delta Lake and Lance commit in this way.
"""

import os
import sys

from dynamo.client import Client, ConditionFailed, Failure

NODE = os.environ.get("NODE", "http://localhost:8001")
client = Client(NODE)


def request(
    method: str, path: str, body: bytes | None, headers: dict[str, str]
) -> tuple[int, bytes]:
    """Send a request for a path in the log's bucket. Return the status and the body."""
    answer = client.request(method, f"/v1/buckets/commits{path}", body, headers, accept=(404, 412))
    return answer.status, answer.body


def read(log: list[str]) -> None:
    """Add the entries to `log` that it does not have yet."""
    while True:
        status, body = request("GET", f"/objects/{len(log):020}", None, {})
        if status == 404:
            return
        log.append(body.decode())


def append(log: list[str], entry: str) -> None:
    """Append an entry to the end of the log."""
    while True:
        read(log)  # A real program would check here that its entry still fits those before it.
        # The client retries with an idempotency key, so a lost response appends nothing twice.
        try:
            client.put("commits", f"{len(log):020}", entry.encode(), if_absent=True)
        except ConditionFailed:
            continue
        log.append(entry)
        return


def main() -> None:
    client.create_bucket("commits", conflicts="latest", quorum="strict")
    entries: list[str] = []
    for argument in sys.argv[1:]:
        append(entries, argument)
    read(entries)
    for number, text in enumerate(entries):
        print(number, text)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        raise SystemExit(str(failure)) from None
