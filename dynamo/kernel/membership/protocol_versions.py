"""Tracks which protocol version each member speaks, and which members this node must refuse.

Members advertise their newest version by gossip, so downgrades and unreachable members are covered.
docs/internals/protocol.md explains the refusal.
"""

from contextlib import suppress

from twisted.python.failure import Failure

from dynamo.errors import StorageFault
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.protocol_store import (
    KnownVersions,
    MemberVersion,
    ProtocolVersionStore,
)
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import UNKNOWN, UNVERSIONED, decode_version
from dynamo.log import make_logger

log = make_logger()


class ProtocolVersionTracker:
    """Tracks the protocol versions of this node and the other members.

    `release` is the range that this release supports.
    """

    def __init__(
        self, name: str, release: tuple[int, int], store: ProtocolVersionStore, layouts: LayoutStore
    ) -> None:
        self._name = name
        self.release = release
        self._store = store
        self._layouts = layouts
        minimum, known_versions = store.load()
        self.cluster_minimum = max(minimum, UNVERSIONED)
        """The stored minimum, which members adopt for good. It reaches `release` only when all
        members have, because one with a wider range would cut off those that it still serves."""
        self._members = known_versions.members
        self.met = known_versions.met
        """See `KnownVersions.met`."""
        self._is_saving = self._is_unsaved = False

    @property
    def speaks(self) -> tuple[int, int]:
        """The protocol range that this node accepts and advertises."""
        return max(self.release[0], self.cluster_minimum), self.release[1]

    def all_support(self, version: int) -> bool:
        """Return True if all ring members support protocol `version`.

        A member that is down counts with its last known version. The result is False while that is
        unknown or there is no ring, and always True after `raise_min_version(version)`.
        """
        has_ring = self._layouts.layout.version > 0
        return version <= self.cluster_minimum or (has_ring and not self.members_before(version))

    def members_before(self, version: int) -> list[str]:
        """Return the ring members that are not known to support protocol `version`."""
        return [name for name in self._layouts.layout.names() if self.version_of(name) < version]

    def version_of(self, name: str) -> int:
        """Return the newest protocol version that a member supports, or `UNKNOWN`."""
        if name == self._name:
            return self.release[1]
        member_version = self._members.get(name)
        return UNKNOWN if member_version is None else member_version.newest

    async def raise_min_version(self, version: int) -> None:
        """Refuse members that do not speak `version` from now on, also after a restart.

        Call this when `all_support(version)`, before anything is stored or sent that older members
        would damage. It costs one commit the first time, and nothing later. The other members
        follow at their next handshake with this node. Raises `StorageFault`.
        """
        if version > self.cluster_minimum:
            await self._store.save_min_version(version)
            self.cluster_minimum = max(self.cluster_minimum, version)

    def is_refused(self, name: str) -> bool:
        """Return True if a member's last known protocol version is below this node's range."""
        return UNKNOWN < self.version_of(name) < self.speaks[0]

    def incompatibility_reason(self, hello: NodeInfo, local_release: str) -> str:
        """Return why a node shares no protocol version with this one, as a predicate, or ""."""
        oldest, newest = hello.speaks
        release = f"release {hello.version}" if hello.version else "an unnumbered release"
        if newest < self.release[0] or self.release[1] < oldest:
            adjective = "old" if newest < self.release[0] else "new"
            return f"runs {release}, which is too {adjective} for release {local_release}"
        if newest < self.cluster_minimum:
            return f"runs {release}, which would damage the newer data of this cluster"
        return ""

    def update_from_gossip(self, member: MemberRecord) -> None:
        """Record the protocol version that a member advertises by gossip."""
        known = self._members.get(member.name)
        if known and known.identity == member.identity and member.incarnation < known.incarnation:
            return
        newest = decode_version(member.meta)
        self._members[member.name] = MemberVersion(newest, member.identity, member.incarnation)
        if known is None or known.newest != newest:
            self._save()

    async def update_from_hello(self, hello: NodeInfo) -> None:
        """Adopt what a member knows of the cluster's past, and its minimum."""
        if not set(hello.met) <= set(self.met):
            self.met = tuple(sorted({*self.met, *hello.met}))
            self._save()
        if hello.format <= self.release[1] and self._layouts.layout.has_member(hello.name):
            await self.try_raise_min_version(hello.format)

    async def try_raise_min_version(self, version: int) -> None:
        """Raise the minimum if the disk allows it. The caller tries again after a handshake."""
        with suppress(StorageFault):
            await self.raise_min_version(version)

    def forget(self, name: str) -> None:
        if self._members.pop(name, None) is not None:
            self._save()

    def _save(self) -> None:
        """Persist the members' versions, coalescing updates that arrive during a commit."""
        self._is_unsaved = self._is_saving
        if not self._is_saving:
            self._is_saving = True
            self._store.save_members(KnownVersions(self._members, self.met)).addBoth(self._on_saved)

    def _on_saved(self, failure: Failure | None) -> None:
        self._is_saving = False
        if failure is not None:
            log.debug("The versions of the members were not stored: {why}", why=failure.value)
        elif self._is_unsaved:
            self._save()
