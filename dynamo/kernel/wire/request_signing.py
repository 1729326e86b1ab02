"""Authentication of inter-node requests in clusters with a `cluster.secret`.

Each request carries a timestamp and a keyed BLAKE2b MAC (RFC 7693) over timestamp, method, path and
body. It is rejected if the MAC is wrong or the timestamp is more than `FRESH_S` off. The rejection
includes the receiver's time, so that a sender with a skewed clock can sign again.
"""

import hashlib
import hmac
from collections.abc import Sequence

HEADER = b"X-Dynamo-Signature"

ANNOUNCED = b"X-Dynamo-Announced"
"""Header that signs the body length, so an unauthenticated large body is rejected unread."""

ANNOUNCED_FROM = 64 * 1024
"""Bodies larger than this carry the `ANNOUNCED` header."""

TIME = b"X-Dynamo-Time"
"""Header with the current time of the node that rejected a signature."""

FRESH_S = 60.0
"""Seconds by which the time of a signature may differ from the receiver's clock."""


class Signer:
    """Signs requests and verifies signatures.

    The first secret signs, and all of them are accepted. So a secret can be changed one node at a
    time. Without a secret, every request is accepted.
    """

    def __init__(
        self, secrets: Sequence[str], *, sends_open: bool = False, accepts_open: bool = False
    ) -> None:
        """`sends_open` and `accepts_open` allow unsigned traffic while a first secret is rolled
        out."""
        self.signs = bool(secrets) and not sends_open
        self._accepts_open = accepts_open
        self.use_secrets(secrets)

    def use_secrets(self, secrets: Sequence[str]) -> None:
        self._keys = [hashlib.blake2b(secret.encode()).digest()[:64] for secret in secrets]

    @property
    def has_keys(self) -> bool:
        return bool(self._keys)

    @property
    def required(self) -> bool:
        """Return True if requests must be signed."""
        return bool(self._keys) and not self._accepts_open

    def sign(self, now: float, method: bytes, path: bytes, body: bytes) -> bytes:
        """Return a request's signature header value. `now` is Unix time."""
        stamp = b"%.3f" % now
        return stamp + b":" + _compute_mac(self._keys[0], stamp, method, path, body)

    def sign_length(self, now: float, method: bytes, path: bytes, length: int) -> bytes:
        """Return the value of the header `ANNOUNCED` for a body of `length` bytes."""
        return self.sign(now, b"announced " + method, path, b"%d" % length)

    def verify_length(
        self, now: float, header: bytes, method: bytes, path: bytes, length: int | None
    ) -> bool:
        """Return True if `header` is a valid signature of this body length (None: unknown)."""
        if length is None:
            return not self.required
        return self.verify(now, header, b"announced " + method, path, b"%d" % length)

    def verify(self, now: float, header: bytes, method: bytes, path: bytes, body: bytes) -> bool:
        """Return True if `header` is a fresh signature of exactly this request."""
        if not self._keys or (self._accepts_open and not header):
            return True
        stamp, _, mac = header.partition(b":")
        try:
            is_fresh = abs(now - float(stamp)) <= FRESH_S
        except ValueError:
            return False
        return is_fresh and any(
            hmac.compare_digest(mac, _compute_mac(key, stamp, method, path, body))
            for key in self._keys
        )


def _compute_mac(key: bytes, stamp: bytes, method: bytes, path: bytes, body: bytes) -> bytes:
    mac = hashlib.blake2b(key=key, digest_size=32)
    for part in (stamp, method, path):
        # The length keeps an attacker from moving bytes from one part to the next.
        mac.update(b"%d:" % len(part) + part)
    mac.update(body)
    return mac.hexdigest().encode()
