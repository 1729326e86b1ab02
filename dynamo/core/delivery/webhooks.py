"""The webhooks that an operator allows, and the rules by which a bucket uses them."""

from __future__ import annotations

import msgspec


class Webhook(msgspec.Struct, frozen=True, kw_only=True):
    """A receiver of events, as the configuration describes it."""

    url: str

    token: str = ""
    """The password in the header `Authorization` of each request."""

    secret: str = ""
    """The key with which each request is signed."""

    ca: str = ""
    """The authorities to trust in place of the system's, in the PEM format."""

    records_per_request: int = 1
    """Many receivers read only the first record, because S3 never sends a second one."""

    requests_at_once: int = 8
    """The limit for each member, for all buckets together."""

    timeout: float = 10.0
    """Seconds that the receiver has for its answer."""

    def __repr__(self) -> str:
        # A log line or a traceback must not show a secret, and the URL may be one.
        return "Webhook(...)"
