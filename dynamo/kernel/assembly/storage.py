"""Opens a node's disk and loads its persistent state."""

from collections.abc import Callable
from functools import partial

from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.model.hybrid_clock import HybridClock
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.directory.decisions import RECLAIM_NAME, DecisionMarkerFiles
from dynamo.kernel.storage.directory.identity import check_directory, describe_replacement
from dynamo.kernel.storage.disk.chunk_files import HAS_ZSTD
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.storage.state.standing_store import PurgeStandingStore
from dynamo.kernel.storage.state.store_format import COMPRESSED_CHUNKS, raise_format_version
from dynamo.log import make_logger

log = make_logger()

COMMIT_STALL_S = 60.0
"""If a commit stalls this long, new writes are rejected to bound memory. Shorter stalls, such as a
disk snapshot, only delay the clients of a single node."""


class StorageParts:
    """The storage layer: disk, records, bucket table and persistent node state.

    `observe(stamp)` advances the hybrid logical clock past a timestamp from another node.
    """

    def __init__(
        self, settings: Settings, env: Environment, observe: Callable[[int], None]
    ) -> None:
        self.disk = disk = env.open_disk()
        self.engine = disk.engine
        self.chunks = disk.chunks
        self.committer = GroupCommitter(
            self.engine,
            disk.run,
            on_commit=env.metrics.commit_ended,
            call_soon=partial(env.reactor.callLater, 0),
            call_later=env.reactor.callLater,
            is_hanging=partial(disk.health.is_stalled, "store", COMMIT_STALL_S),
            check_disk_blocked=disk.health.check_blocked,
        )
        self.hybrid = HybridClock()
        self.node_state = NodeState(self.engine, self.committer)
        self.node_state.load()
        if settings.node.compress:
            self._enable_compression()
        self.layout_store = LayoutStore(self.engine, self.committer, self.node_state)
        self.layout_store.load()
        self.buckets = BucketTable(self.engine, self.committer)
        self.buckets.load(self.node_state.incarnation)
        self.buckets.use_default_copies(settings.replication.n)
        copies_of = partial(self.buckets.copies_of, default=settings.replication.n)
        self.merkle_index = MerkleIndex(settings.cluster.partitions, copies_of)
        self.records = RecordStore(
            engine=self.engine,
            committer=self.committer,
            chunks=self.chunks,
            preloader=disk.preloader,
            buckets=self.buckets,
            merkle_index=self.merkle_index,
            observe_stamp=observe,
        )
        self.records.resume()
        check_directory(settings, self.node_state, self.layout_store, self.records)
        self.standing = PurgeStandingStore(self.layout_store)
        self.decisions = DecisionMarkerFiles(env.data_folder, env.in_thread)
        self.reclaims_name = self.decisions.consume(RECLAIM_NAME)
        """True if the operator lets this directory take its name back from a successor."""
        if self.reclaims_name:
            self.standing.save_successor("").addErrback(lambda failure: failure.trap(DynamoError))
        elif self.standing.successor:
            raise DynamoError(describe_replacement(settings, self.standing.successor))

    def _enable_compression(self) -> None:
        if HAS_ZSTD:
            self.chunks.before_compressing = self._require_compressed_format
        else:
            log.warn(
                "Compression is off, because this Python has no zstd module. Use a Python that "
                "was built with libzstd, or remove node.compress from the configuration."
            )

    def _require_compressed_format(self) -> Deferred[None]:
        return self.committer.submit(
            frees_space(lambda txn: raise_format_version(txn, COMPRESSED_CHUNKS))
        )
