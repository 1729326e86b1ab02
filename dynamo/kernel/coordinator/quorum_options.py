"""The replication options n, r and w that apply to a request.

Three places can set them. The request comes first, then the bucket's
properties, then the cluster's defaults. `resolve_options` combines them:

- A ring with fewer than n members stores as many copies as it has members.
- r and w of a bucket or of the defaults are reduced to that number as well.
- A request that itself asks for more nodes than the ring has fails with `QuorumNotMet`.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Literal

import attrs
import msgspec

from dynamo.errors import BadRequest, QuorumNotMet
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.quorum.counting import majority

Count = int | Literal["quorum"]


@attrs.frozen(kw_only=True)
class QuorumOptions:
    """The replication options that apply to one request."""

    n: int
    """The number of copies."""
    kept: int
    """The copies that stay. If a request asks for more than its bucket does, the last ones of its
    `n` nodes delete theirs once the others have the file. So they may lack files that exist."""
    r: int
    """The replicas that must answer a read."""
    w: int
    """The replicas that must acknowledge a write."""
    strict: bool
    """True if only owners count, and no fallbacks."""
    keeps_latest: bool
    """True if the bucket keeps only the newest version (`conflicts: latest`), no siblings."""
    timeout: float
    """Seconds until the request fails."""
    copies: int = 0
    """The copies that the bucket asks for, even if the ring has fewer members."""
    is_exact: bool = False
    """True if the bucket and the request rely on majorities of the owners alone. Reads and writes
    of a file then have one order that explains all answers, and writes may have conditions."""

    @property
    def listed(self) -> int:
        """Return among how many nodes `r` are chosen for a listing.

        Nodes whose copies do not stay are asked only if the request wants more answers than there
        are others.
        """
        return min(self.n, max(self.kept, self.r))


class Defaults(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's replication defaults, from `replication` and `limits` in the configuration."""

    n: int = 3
    r: Count = "quorum"
    w: Count = "quorum"
    quorum: Literal["sloppy", "strict"] = "sloppy"
    timeout: float = 10.0
    """Seconds until a request fails, at most."""


@lru_cache(maxsize=256)
def resolve_options(
    options: RequestOptions,
    properties: BucketProperties,
    defaults: Defaults,
    members: int,
    operation: str,
) -> QuorumOptions:
    """Return the options that apply to a request on a ring with so many `members`.

    Raises `QuorumNotMet` if the request asks for more nodes than the ring has, because more may
    join. Raises `BadRequest` if it asks for more answers than copies, because that can never work.
    """
    _check(options, options.n or properties.n)
    for asked in (options.n, options.r, options.w):
        if isinstance(asked, int) and asked > members:
            raise QuorumNotMet(operation, 0, asked, f"the ring has {members} members")
    n = min(options.n or properties.n or defaults.n, members)
    _check(options, n)
    quorum = options.quorum or properties.quorum or defaults.quorum
    copies = properties.n or defaults.n
    r, w = (
        _count(options.r, properties.r, defaults.r, n),
        _count(options.w, properties.w, defaults.w, n),
    )
    counts = (r if operation == "read" else w, _count(None, properties.w, defaults.w, n))
    is_strict = quorum == "strict" == (properties.quorum or defaults.quorum)
    is_exact = is_strict and n == min(copies, members) and min(counts) >= majority(n)
    return QuorumOptions(
        n=n,
        kept=min(n, copies),
        r=r,
        w=w,
        copies=copies,
        is_exact=is_exact and properties.conflicts == "latest",
        strict=quorum == "strict",
        keeps_latest=properties.conflicts == "latest",
        timeout=min(options.timeout or defaults.timeout, defaults.timeout),
    )


def _check(options: RequestOptions, n: int | None) -> None:
    """Refuse a request that wants more answers than there are copies."""
    for name, asked in (("r", options.r), ("w", options.w)):
        if n is not None and isinstance(asked, int) and asked > n:
            detail = f"{name} is {asked}, but there are {n} copies. Use at most {n}, or a larger n."
            raise BadRequest("bad_parameter", detail)


def _count(asked: Count | None, bucket: Count | None, default: Count, n: int) -> int:
    if isinstance(asked, int):
        return asked
    chosen = asked or bucket or default
    return majority(n) if chosen == "quorum" else min(chosen, n)
