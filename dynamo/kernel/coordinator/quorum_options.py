"""Resolves N, R and W from the request, the bucket and the cluster defaults, in that order.

Bucket and default values are capped at the size of the ring. A request that explicitly asks for
more nodes fails with `QuorumNotMet`.
"""

from functools import lru_cache
from typing import Literal

import attrs
import msgspec

from dynamo.errors import BadRequest, QuorumNotMet
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.ring import Ring

QuorumSize = int | Literal["quorum"]

WRITE_OPERATIONS = ("write", "delete")
"""Operations that have to reach both rings while the ring changes."""


@attrs.frozen(kw_only=True)
class QuorumOptions:
    """The replication options that apply to one request."""

    n: int
    """The replication factor."""
    permanent_n: int
    """Number of permanent replicas. If a request raises `n` above the bucket's, the extra nodes
    drop their replicas after handoff, so they may lack existing files."""
    r: int
    """Number of replicas that must respond to a read."""
    w: int
    """Number of replicas that must acknowledge a write."""
    strict: bool
    """True for a strict quorum, in which fallbacks do not count."""
    keeps_latest: bool
    """True for last-write-wins (`conflicts: latest`), False if the bucket keeps siblings."""
    timeout: float
    """Seconds until the request fails."""
    copies: int = 0
    """The bucket's configured replication factor, not capped at the size of the ring."""
    is_exact: bool = False
    """True if the request is linearizable: both it and its last-write-wins bucket use strict
    majority quorums. Conditional writes require this."""
    migration_run: str = ""
    """See `RequestOptions.migration_run`."""

    @property
    def listing_n(self) -> int:
        """The number of replicas per key that a listing may query. Nodes beyond the bucket's
        replication factor are included only if R requires them."""
        return min(self.n, max(self.permanent_n, self.r))


class Defaults(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's replication defaults, from `replication` and `limits` in the configuration."""

    n: int = 3
    r: QuorumSize = "quorum"
    w: QuorumSize = "quorum"
    quorum: Literal["sloppy", "strict"] = "sloppy"
    timeout: float = 10.0
    """The default and maximum request timeout, in seconds."""


def max_replicas(ring: Ring, second_ring: Ring | None, operation: str) -> int:
    """Return the number of hosts that limits `n`. For a write, that is the larger ring's."""
    if second_ring is not None and operation in WRITE_OPERATIONS:
        return max(len(ring.hosts), len(second_ring.hosts))
    return len(ring.hosts)


@lru_cache(maxsize=256)
def resolve_options(
    options: RequestOptions,
    properties: BucketProperties,
    defaults: Defaults,
    host_count: int,
    operation: str,
) -> QuorumOptions:
    """Return the effective options of a request on a ring of `host_count` hosts.

    Raises `QuorumNotMet` if the ring is too small, and `BadRequest` if R or W exceeds N.
    """
    _check_counts(options, options.n or properties.n)
    for count in (options.n, options.r, options.w):
        if isinstance(count, int) and count > host_count:
            raise QuorumNotMet(operation, 0, count, f"the ring has {host_count} members")
    n = min(options.n or properties.n or defaults.n, host_count)
    _check_counts(options, n)
    quorum = options.quorum or properties.quorum or defaults.quorum
    copies = properties.n or defaults.n
    r = _resolve_count(options.r, properties.r, defaults.r, n)
    w = _resolve_count(options.w, properties.w, defaults.w, n)
    counts = (r if operation == "read" else w, _resolve_count(None, properties.w, defaults.w, n))
    is_strict = quorum == "strict" == (properties.quorum or defaults.quorum)
    is_exact = is_strict and n == min(copies, host_count) and min(counts) >= majority(n)
    return QuorumOptions(
        n=n,
        permanent_n=min(n, copies),
        r=r,
        w=w,
        copies=copies,
        is_exact=is_exact and properties.conflicts == "latest",
        strict=quorum == "strict",
        keeps_latest=properties.conflicts == "latest",
        timeout=min(options.timeout or defaults.timeout, defaults.timeout),
        migration_run=options.migration_run,
    )


def _check_counts(options: RequestOptions, n: int | None) -> None:
    """Raise `BadRequest` if the requested R or W exceeds N."""
    for name, count in (("r", options.r), ("w", options.w)):
        if n is not None and isinstance(count, int) and count > n:
            detail = f"{name} is {count}, but there are {n} replicas. Use at most {n}, or raise n."
            raise BadRequest("bad_parameter", detail)


def _resolve_count(
    request_count: QuorumSize | None, bucket_count: QuorumSize | None, default: QuorumSize, n: int
) -> int:
    if isinstance(request_count, int):
        return request_count
    count = request_count or bucket_count or default
    return majority(n) if count == "quorum" else min(count, n)
