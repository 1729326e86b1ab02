"""Prints the changes of a bucket as they happen, and goes on where it was after a restart.

    make run                              # three nodes on this machine
    python examples/follow.py photos      # all files that are there, and then each change
    python examples/follow.py photos 0    # the same, but it ends when there is nothing new

For a cluster with keys, set NODE, DYNAMO_KEY and DYNAMO_CA as in docs/API.md.

The position is kept in the file BUCKET.position. It is saved after the changes are handled. So a
crash may repeat a change, but never loses one.
"""

from __future__ import annotations

import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from urllib.parse import quote

NODE = os.environ.get("NODE", "http://localhost:8001")
KEY = os.environ.get("DYNAMO_KEY", "").strip()
TLS = ssl.create_default_context(cafile=os.environ.get("DYNAMO_CA"))


def read_page(bucket: str, position: str, wait_s: int) -> dict:
    """Return the next page. Try again for a minute if the cluster cannot answer."""
    url = f"{NODE}/v1/buckets/{quote(bucket, safe='')}/changes?after={position}&wait={wait_s}"
    asked = urllib.request.Request(url, headers={"Authorization": f"Bearer {KEY}"} if KEY else {})
    for _ in range(60):
        try:
            with urllib.request.urlopen(asked, timeout=wait_s + 30, context=TLS) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            why = json.load(error)["detail"]
            if error.status == 403 and not KEY:
                why += " Set DYNAMO_KEY to ID.SECRET."
            if error.status != 503:
                break
        except OSError as error:
            why = f"No node answers at {NODE}: {error}"
            if isinstance(getattr(error, "reason", None), ssl.SSLCertVerificationError):
                break
        time.sleep(1)
    raise SystemExit(why)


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
