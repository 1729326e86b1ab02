"""Finds out which members store the replicas and fragments of given files."""

from collections.abc import Mapping, Sequence

import attrs

from dynamo.errors import MissingChunks
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.redundancy.holdings import LocalShardInspector
from dynamo.kernel.redundancy.rules.shards import FragmentPlacement, Location
from dynamo.kernel.repair.corruption_repair import CorruptionRepair
from dynamo.kernel.replica.fan_out import gather_replies
from dynamo.kernel.replica.read_dependencies import is_abandoned
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.wire.redundancy_messages import FileRef, Holding, HoldingsReply, InspectFiles

REPLY_TIMEOUT_S = 10.0
LISTING_TIMEOUT_S = 2.0

LOST_MAX = 10_000
"""The number of lost files that a member remembers for listings."""


class ErasureSchemeProvider:
    """The extension point for erasure coding. The default reports no erasure-coded buckets."""

    revision: int = 0
    """Incremented whenever the settings of an erasure-coded bucket change."""

    def schemes(self) -> Mapping[bytes, FragmentPlacement]:
        """Return the scheme of each bucket that may have erasure-coded files, by bucket id."""
        return {}


def list_members(view: ClusterView) -> list[str]:
    """Return the names of all ring members, including both rings during a ring change."""
    rings = filter(None, (view.ring, view.second_ring))
    return sorted({member.name for ring in rings for member in ring.members})


@attrs.define(eq=False, repr=False)
class ShardLocator:
    """Sends and serves `InspectFiles` requests. `boot` is this process's boot id."""

    view: ClusterView
    repair: CorruptionRepair
    boot: str
    node_state: NodeState
    coded: ErasureSchemeProvider = attrs.field(factory=ErasureSchemeProvider)

    async def handle_inspect(self, op: InspectFiles) -> HoldingsReply:
        """Report the local shards of the requested files, and queue missing chunks for repair."""
        if not op.files:
            return HoldingsReply(self.node_state.store_epoch, ())
        reader = LocalShardInspector(self.repair, op.checks_chunks)
        holdings = await self.repair.records.preloader.call(
            lambda: tuple(map(reader.read_holding, op.files))
        )
        for digest in reader.missing_chunks:
            self.repair.chunk_corrupt(digest, MissingChunks((digest,)))
        return HoldingsReply(self.node_state.store_epoch, holdings)

    async def query_members(
        self, requests: Mapping[str, InspectFiles], timeout_s: float = REPLY_TIMEOUT_S
    ) -> dict[str, HoldingsReply]:
        """Send each running member its request, and return the replies that arrive in time."""
        view = self.view
        calls = {n: view.replica(n).call(op) for n, op in requests.items() if view.is_healthy(n)}
        replies, _ = await gather_replies(self.repair.clock, calls, timeout_s)
        return {
            name: reply
            for name, reply in replies.items()
            if len(reply.holdings) == len(requests[name].files)
        }

    async def find_misplaced(
        self, files: Sequence[FileRef], timeout_s: float = REPLY_TIMEOUT_S
    ) -> tuple[list[FileRef], set[str]]:
        """Return the files that lack a fragment on an assigned member, and unresponsive members."""
        schemes = self.coded.schemes()
        files_by_member = dict[str, list[FileRef]]()
        for file in dict.fromkeys(files):
            if (scheme := schemes.get(file.bucket_id)) is not None:
                for name in scheme.holders(scheme.ring.partition(file.bucket_id, file.key)):
                    files_by_member.setdefault(name, []).append(file)
        requests = {
            name: InspectFiles(tuple(batch), False) for name, batch in files_by_member.items()
        }
        replies = await self.query_members(requests, timeout_s)
        misplaced_files = set[FileRef]()
        seen_shards = set[tuple[FileRef, int]]()
        for name, reply in replies.items():
            for file, holding in zip(files_by_member[name], reply.holdings, strict=True):
                k = schemes[file.bucket_id].k
                member_shards = {(file, shard.index) for shard in holding.shards if shard.k == k}
                if not member_shards or (k > 1 and member_shards & seen_shards):
                    misplaced_files.add(file)
                seen_shards |= member_shards
        return [
            file for file in files if file in misplaced_files
        ], files_by_member.keys() - replies.keys()

    async def locate(
        self, files: Sequence[FileRef], timeout_s: float = REPLY_TIMEOUT_S
    ) -> list[Location]:
        """Query all members for their shards of these files."""
        locations = await self._locate(files, timeout_s)
        # Recheck apparent losses: a file may have moved or been deleted between replies.
        lost_files = [file for file, location in locations.items() if location.state == "lost"]
        locations |= await self._locate(lost_files, timeout_s)
        for location in locations.values():
            self.note_if_lost(location, self.repair.records.lost_files)
        return [locations[file] for file in files]

    def note_if_lost(self, location: Location, lost_files: set[RecordId]) -> None:
        """Add the file of a lost content to a set, if this member has its record or a shard."""
        file = location.file
        holding = location.holdings.get(self.view.name, Holding())
        is_holder = holding.is_live or holding.shards
        if is_holder and file.content and len(lost_files) < LOST_MAX and location.state == "lost":
            lost_files.add((file.bucket_id, file.key.partition(b"\0")[0]))

    async def select_lost(self, files: Sequence[FileRef]) -> list[FileRef]:
        """See `ContentLocator`."""
        locations = await self.locate(files, LISTING_TIMEOUT_S)
        return [location.file for location in locations if location.state == "lost"]

    async def locate_key(self, bucket_id: bytes, key: bytes, timeout_s: float) -> list[Location]:
        """Locate a key's record, and each chunked body that the record references."""
        (record,) = await self.locate([FileRef(bucket_id, key)], timeout_s)
        contents = {content for holding in record.holdings.values() for content in holding.contents}
        files = [FileRef(bucket_id, key, content) for content in sorted(contents)]
        return [record, *await self.locate(files, timeout_s)]

    async def _locate(self, files: Sequence[FileRef], timeout_s: float) -> dict[FileRef, Location]:
        if not files:
            return {}
        view = self.view
        names = list_members(self.view)
        replies = await self.query_members(
            dict.fromkeys(names, InspectFiles(tuple(files))), timeout_s
        )
        is_complete = all(name in replies or is_abandoned(view, name) for name in names)
        schemes = self.coded.schemes()
        buckets = self.repair.records.buckets
        locations = {}
        for index, file in enumerate(files):
            holdings = {name: reply.holdings[index] for name, reply in replies.items()}
            copies = min(buckets.copies_of(file.bucket_id, view.ring.copies), len(view.ring.hosts))
            location = Location(file, holdings, copies - 1, is_complete)
            if location.is_coded and (scheme := schemes.get(file.bucket_id)):
                location = attrs.evolve(location, target=scheme.width - scheme.k)
            locations[file] = location
        return locations
