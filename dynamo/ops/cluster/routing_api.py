"""`GET /v1/buckets/BUCKET/ring`: what a client needs to send a request directly to an owner."""

from hashlib import blake2b

import attrs

from dynamo.api import ring as api
from dynamo.errors import AccessDenied
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.interfaces import ClusterView, MemberStatus
from dynamo.kernel.model.names import decode_bucket
from dynamo.kernel.ring.ring import Ring
from dynamo.rest.serving import NO_STORE, Reply, serve


def read_cluster_id(view: ClusterView) -> str:
    """Return an id that a cluster keeps for life, or "" if this node has not joined one."""
    return _hash_id(view.layout.lineage) if view.layout.version else ""


def _hash_id(birth: int) -> str:
    """Hide a lineage id, with which the oldest clusters sign context tokens."""
    return blake2b(b"%d" % birth, digest_size=8).hexdigest()


@attrs.define(eq=False, repr=False)
class RoutingApi:
    view: ClusterView
    coordinator: Coordinator

    _owners_by_version: dict[str, list[list[int]]] = attrs.field(init=False, factory=dict)
    """A cache with one entry."""

    app = ApiRoutes()

    @serve(app, api.get_bucket_ring)
    @describe("Buckets", needs="see bucket", balancing="repeat")
    async def get_bucket_ring(
        self, request: Request, bucket: str, query: api.BucketRingQuery
    ) -> Reply[api.BucketRingJson]:
        if request.access.kind == "nobody":  # Even a public bucket does not reveal addresses.
            raise AccessDenied("no_credentials", "You need an access key to see the ring.")
        known_version = query.get("known")
        bucket_record = await self.coordinator.find_bucket(decode_bucket(bucket))
        ring = self.view.ring
        addresses = {
            member.name: member.api for member in self.view.members() if self._is_serving(member)
        }
        bucket_ring = api.BucketRingJson(
            cluster_id=_hash_id(self.view.layout.birth),
            bucket_id=bucket_record.bucket_id.hex(),
            n=bucket_record.properties.n or ring.copies,
            addresses=[addresses.get(member.name) for member in ring.members],
            version=ring.version,
            owners=None if known_version == ring.version else self._list_owners(ring),
        )
        return Reply(bucket_ring, NO_STORE)

    def _is_serving(self, member: MemberStatus) -> bool:
        is_complete = member.role == "active" and member.refill is None
        return is_complete and self.view.is_healthy(member.name)

    def _list_owners(self, ring: Ring) -> list[list[int]]:
        if ring.version not in self._owners_by_version:
            positions = {member.name: index for index, member in enumerate(ring.members)}
            rows = (ring.owners(partition, ring.copies) for partition in range(ring.partitions))
            owners = [[positions[name] for name in row] for row in rows]
            self._owners_by_version = {ring.version: owners}
        return self._owners_by_version[ring.version]
