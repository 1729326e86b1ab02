"""Prints the changes of a bucket as they happen, and resumes after a restart.

    make run                              # three nodes on this machine
    . .venv/bin/activate
    python examples/follow.py photos      # all existing files, and then each change
    python examples/follow.py photos 0    # the same, but it ends when there is nothing new

For a cluster with keys, set NODE, DYNAMO_KEY and DYNAMO_CA as in docs/reference/api.md.

The position is kept in the file BUCKET.position. It is saved after the changes are handled. So a
crash may repeat a change, but never loses one.
"""

import json
import os
import sys
import time
from pathlib import Path
from urllib.parse import quote

from dynamo.client import Client, Failure

NODE = os.environ.get("NODE", "http://localhost:8001")


def read_page(bucket: str, position: str, wait_s: int) -> dict:
    """Return the next page. Retry for a minute if the cluster is unavailable."""
    path = f"/v1/buckets/{quote(bucket, safe='')}/changes?after={position}&wait={wait_s}"
    deadline = time.monotonic() + wait_s + 60
    while True:
        try:
            with Client(NODE, timeout=wait_s + 30) as client:
                return client.request("GET", path).json()
        except Failure as failure:
            if not failure.is_temporary or time.monotonic() > deadline:
                raise SystemExit(str(failure)) from None
        time.sleep(1)


def follow(bucket: str, wait_s: int) -> None:
    saved = Path(f"{quote(bucket, safe='')}.position")
    position = saved.read_text() if saved.exists() else "0"
    while True:
        page = read_page(bucket, position, wait_s)
        for change in page["changes"]:
            print(change["event"], json.dumps(change["key"]), flush=True)
        position = page["next"]
        saved.with_suffix(".new").write_text(position)
        saved.with_suffix(".new").replace(saved)
        if not (wait_s or page["more"]):
            return


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        raise SystemExit(__doc__)
    follow(sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 30)
