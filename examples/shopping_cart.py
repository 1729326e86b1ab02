"""A shopping cart that loses nothing when two people change it at once.

    make run                                  # three nodes on this machine
    . .venv/bin/activate
    python examples/shopping_cart.py add milk
    python examples/shopping_cart.py show

For a cluster with keys, set NODE, DYNAMO_KEY and DYNAMO_CA as in docs/reference/api.md.

Any node accepts a write at any time. If two clients write at once, the store keeps both versions.
They are called siblings, and a read shows both. Only the client knows what its data means, so the
client merges them. It sends the context of its read with the merged version, and the store replaces
exactly the versions that the read showed.
"""

import json
import os
import sys
from urllib.parse import urlsplit

from dynamo.client import Client, Failure, NotFound

NODE = os.environ.get("NODE", "http://localhost:8001")
BUCKET = f"{NODE}/v1/buckets/carts"
CART = f"{BUCKET}/objects/alice"
client = Client(NODE)


def encode(items: set[str]) -> bytes:
    return json.dumps(sorted(items)).encode()


def decode(cart: bytes | None) -> set[str]:
    return set(json.loads(cart)) if cart else set()


def merge(siblings: list[bytes]) -> bytes:
    """Return one cart with the items of all siblings."""
    return encode({item for sibling in siblings for item in decode(sibling)})


def add(item: str) -> None:
    """Add an item to the cart and replace the siblings that were read."""
    client.update("carts", "alice", lambda cart: encode(decode(cart) | {item}), merge)


def read_cart() -> tuple[set[str], str]:
    """Return all items of all siblings, and the context that stands for these siblings."""
    try:
        cart = client.get("carts", "alice")
    except NotFound as missing:
        return set(), missing.context or ""
    return decode(merge([sibling.data for sibling in cart.siblings])), cart.context


def request(
    method: str, url: str, body: bytes | None = None, context: str = ""
) -> tuple[int, bytes, str]:
    """Return the status, body and context of a raw request. Try `request("GET", CART)`."""
    node = "{0.scheme}://{0.netloc}".format(urlsplit(url))
    headers = {"X-Dynamo-Context": context} if context else {}
    with Client(node) as raw:
        answer = raw.request(method, url[len(node) :], body, headers, accept=(*range(400, 600),))
    return answer.status, answer.body, answer.headers.get("X-Dynamo-Context", "")


def main() -> None:
    client.create_bucket("carts")
    if sys.argv[1:2] == ["add"] and len(sys.argv) == 3:
        add(sys.argv[2])
    print(", ".join(sorted(read_cart()[0])) or "The cart is empty.")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        raise SystemExit(str(failure)) from None
