"""A shopping cart that loses nothing when two people change it at once.

    make run                                  # three nodes on this machine
    python examples/shopping_cart.py add milk
    python examples/shopping_cart.py show

For a cluster with keys, set NODE, DYNAMO_KEY and DYNAMO_CA as in docs/API.md.

Any node accepts a write at any time. If two clients write at once, the store keeps both versions.
They are called siblings, and a read shows both. Only the client knows what its data means, so the
client merges them. It sends the context of its read with the merged version, and the store replaces
exactly the versions that the read showed.
"""

from __future__ import annotations

import json
import os
import ssl
import sys
import urllib.error
import urllib.request

BUCKET = os.environ.get("NODE", "http://localhost:8001") + "/v1/buckets/carts"
CART = f"{BUCKET}/objects/alice"
KEY = os.environ.get("DYNAMO_KEY", "").strip()
TLS = ssl.create_default_context(cafile=os.environ.get("DYNAMO_CA"))


def request(
    method: str, url: str, body: bytes | None = None, context: str = ""
) -> tuple[int, bytes, str]:
    """Return the status, the body and the context of an answer."""
    headers = {"X-Dynamo-Context": context} if context else {}
    if KEY:
        headers["Authorization"] = f"Bearer {KEY}"
    asked = urllib.request.Request(url, body, headers, method=method)
    try:
        answer = urllib.request.urlopen(asked, timeout=30, context=TLS)
    except urllib.error.HTTPError as error:
        answer = error
    except urllib.error.URLError as error:
        raise SystemExit(f"No node answers at {url}: {error.reason}") from None
    if answer.status == 403 and not KEY:
        raise SystemExit("This cluster asks for an access key. Set DYNAMO_KEY to ID.SECRET.")
    return answer.status, answer.read(), answer.headers.get("X-Dynamo-Context", "")


def read_cart() -> tuple[set[str], str]:
    """Return all items of all siblings, and the context that stands for these siblings."""
    status, body, context = request("GET", CART)
    if status == 200:
        return set(json.loads(body)), context
    if status == 300:  # several siblings: the answer lists them, and each has an address
        siblings = [
            request("GET", f"{CART}?version={v['id']}")[1] for v in json.loads(body)["versions"]
        ]
        return {item for sibling in siblings for item in json.loads(sibling)}, context
    if status == 404:
        return set(), context
    raise SystemExit(f"The cart cannot be read: {body.decode()}")


def add(item: str) -> None:
    """Add an item to the cart and replace the siblings that were read."""
    items, context = read_cart()
    status, body, _ = request("PUT", CART, json.dumps(sorted(items | {item})).encode(), context)
    if status != 200:
        raise SystemExit(f"The cart cannot be written: {body.decode()}")


if __name__ == "__main__":
    request("PUT", BUCKET)
    if sys.argv[1:2] == ["add"] and len(sys.argv) == 3:
        add(sys.argv[2])
    print(", ".join(sorted(read_cart()[0])) or "The cart is empty.")
