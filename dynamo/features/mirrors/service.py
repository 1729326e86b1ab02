"""Provides the mirrors of all buckets to the delivery workers and the APIs."""

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import ClassVar

import attrs
import msgspec

from dynamo.api.deliveries import DeliveryStatus, Kind
from dynamo.common.bounds import BoundedMap
from dynamo.errors import OperationRefused
from dynamo.features.deliveries.http_client.client import HttpClientFactory
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.deliveries import Delivery
from dynamo.features.encryption.service import Encryption
from dynamo.features.feed.rules.changes import EVERYTHING
from dynamo.features.mirrors.remotes import RemoteRegistry
from dynamo.features.mirrors.replicator import Replicator, TargetCapabilities, prepare_target
from dynamo.features.mirrors.rules.configuration import MirrorRule, Remote, mirrors_of
from dynamo.features.mirrors.rules.problems import mirror_problems
from dynamo.features.mirrors.s3_client.remote_bucket import RemoteBucketClient
from dynamo.features.mirrors.sender import MirrorSender
from dynamo.features.mirrors.stored_state import MirrorStateStore
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.ops.problems.rules.snapshot import Problem

TRANSFERS_AT_ONCE = 8
"""Concurrent transfers (files or batches) from one member to one remote."""

TIMEOUT_S = 30.0
"""Inactivity timeout for requests to a remote."""

REPLICATORS_MAX = 64
"""Size of the replicator cache, which lets replication and verification share a rate limit."""


@attrs.define(eq=False, repr=False)
class Mirrors:
    """The `TargetKind` that replicates buckets to remote stores."""

    kind: ClassVar[Kind] = "copy"

    coordinator: Coordinator
    encryption: Encryption
    http: HttpClientFactory
    keep_s: float
    remotes: RemoteRegistry = attrs.field(init=False)
    _replicators: BoundedMap[tuple[bytes, str, Remote], Replicator] = attrs.field(
        factory=lambda: BoundedMap(REPLICATORS_MAX)
    )

    def __attrs_post_init__(self) -> None:
        self.remotes = RemoteRegistry(self.coordinator.buckets, self.encryption.sealing)

    @property
    def concurrency_limits(self) -> Mapping[str, int]:
        return dict.fromkeys(self.remotes.all(), TRANSFERS_AT_ONCE)

    def list_deliveries(self, bucket: Bucket) -> Iterable[Delivery]:
        for mirror in mirrors_of(bucket.properties):
            if mirror.is_enabled:
                yield self.make_delivery(bucket, mirror)

    def make_delivery(self, bucket: Bucket, mirror: MirrorRule) -> Delivery:
        remote = self.remotes.all().get(mirror.remote)
        is_allowed = remote is None or remote.is_allowed_for(bucket, mirror.bucket)
        dedicated_url = remote.url if remote is not None and is_allowed and remote.only_for else ""
        return Delivery(
            kind="copy",
            # Treat a remote that this mirror may not use as nonexistent.
            target=mirror.remote if is_allowed else f"{mirror.remote} (not allowed)",
            # Show the host, because the name of a single-mirror remote is generated.
            title=dedicated_url.partition("://")[2],
            id=mirror.delivery_id("" if remote is None else remote.url),
            start=EVERYTHING,
            created_ms=mirror.begun_ms,
            prefix=mirror.prefix,
            with_minor=True,
            rules=blake2b(
                msgspec.msgpack.encode([remote, mirror.resumed_ms]), digest_size=8
            ).hexdigest(),
        )

    def find_problems(self, deliveries: Sequence[DeliveryStatus], now: float) -> Iterable[Problem]:
        return mirror_problems(deliveries, now)

    def make_sender(self, bucket: Bucket, delivery: Delivery) -> MirrorSender:
        for mirror in mirrors_of(bucket.properties):
            if self.make_delivery(bucket, mirror).id == delivery.id:
                return MirrorSender(self.find_replicator(bucket, mirror))
        raise DeliveryFailed("The mirror was changed.", is_down=True)

    def find_replicator(self, bucket: Bucket, mirror: MirrorRule) -> Replicator:
        """Return the replicator of a mirror. Raise `DeliveryFailed` if its remote is gone."""
        remote = self.remotes.all().get(mirror.remote)
        if remote is None or not remote.is_allowed_for(bucket, mirror.bucket):
            reason = f"The remote {mirror.remote!r} does not exist, or this mirror may not use it."
            raise DeliveryFailed(reason, is_down=True)
        # Exclude credentials from the cache key, so that uploads survive hourly key rotation.
        keyless_remote = msgspec.structs.replace(remote, key_id="", secret=b"")
        cache_key = (bucket.bucket_id, mirror.delivery_id(remote.url), keyless_remote)
        if cache_key not in self._replicators:
            target = self.open_bucket(remote, mirror.bucket, mirror.prefix)
            destination = remote.url, mirror.bucket, mirror.prefix
            state_store = MirrorStateStore(self.coordinator, bucket.name, destination)
            self._replicators[cache_key] = Replicator(
                self.coordinator, bucket, mirror, target, state_store, self.encryption, self.keep_s
            )
        self._replicators[cache_key].target.remote = remote
        return self._replicators[cache_key]

    async def probe_route(
        self, source: Bucket, route: tuple[str, str, str], remote: Remote
    ) -> TargetCapabilities:
        """Probe a mirror's target bucket, creating it if necessary, and return its capabilities."""
        remote_name, target_bucket, prefix = route
        target = self.open_bucket(remote, target_bucket, prefix)
        try:
            return await prepare_target(self.coordinator, source, remote_name, target)
        except DeliveryFailed as error:
            detail = f"{remote.url} cannot be used. {error}"
            raise OperationRefused("remote_failed", detail, error.subject) from None

    def open_bucket(self, remote: Remote, name: str, prefix: str) -> RemoteBucketClient:
        """Return a client for a remote bucket. Raise `ValueError` for an invalid URL or CA."""
        return RemoteBucketClient(
            client=self.http.make_client(remote.url, ca=remote.ca, timeout_s=TIMEOUT_S),
            remote=remote,
            remotes=self.remotes,
            name=name,
            prefix=prefix,
            clock=self.http.reactor,
            wall_ms=self.coordinator.wall_ms,
        )
