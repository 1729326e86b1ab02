"""Finds out which buckets of a cluster have records, before it merges with another."""

import attrs

from dynamo.kernel.interfaces import Replica
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.replica.fan_out import gather_replies
from dynamo.kernel.storage.buckets.index import has_records
from dynamo.kernel.wire.control_messages import BucketUsageRead, BucketUsageReply
from dynamo.kernel.wire.node_info import NodeInfo

SURVEY_TIMEOUT_S = 2.0


@attrs.frozen
class BucketUsageSurvey:
    """Its results are bucket ids, or None unless every member of the cluster could tell."""

    _identity: NodeIdentity
    _peers: PeerTable

    async def handle_read(self, request: BucketUsageRead) -> BucketUsageReply:
        if request.lineage != self._identity.layout_store.layout.lineage:
            return BucketUsageReply(None)
        ids = await self.query_members() if request.asks_members else self._read_local()
        return BucketUsageReply(None if ids is None else sorted(ids))

    async def query_peer(self, peer: Replica, hello: NodeInfo) -> frozenset[bytes] | None:
        """Return the buckets in use in a peer's cluster. Raises `DynamoError`."""
        if hello.standing is None:
            return None
        ids = (await peer.call(BucketUsageRead(hello.standing.lineage, asks_members=True))).ids
        return None if ids is None else frozenset(ids)

    async def query_members(self) -> frozenset[bytes] | None:
        """Return the buckets in use in this node's cluster."""
        identity = self._identity
        layout = identity.layout_store.layout
        names = {*layout.names(), *filter(layout.may_hold_data, self._peers.by_name)}
        names.discard(identity.config.node.name)
        calls = {
            name: peer.replica.call(BucketUsageRead(layout.lineage))
            for name in sorted(names)
            if (peer := self._peers.by_name.get(name)) is not None and peer.is_running
        }
        replies, _ = await gather_replies(identity.clock, calls, SURVEY_TIMEOUT_S)
        member_ids = [reply.ids for reply in replies.values() if reply.ids is not None]
        local_ids = self._read_local()
        if local_ids is None or len(member_ids) < len(names) or not layout.version:
            return None
        return local_ids.union(*member_ids)

    def _read_local(self) -> frozenset[bytes] | None:
        table = self._identity.buckets
        if self._identity.records.hints.has_any():
            return None  # A fallback may have the only copy of a file.
        view = table.engine.view()
        return frozenset(
            bucket_id
            for bucket_id in table.by_id
            if has_records(view, bucket_id) or table.expects_files(bucket_id)
        )
