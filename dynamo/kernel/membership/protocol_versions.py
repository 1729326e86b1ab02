"""Protocol version negotiation for clusters with mixed releases.

Members advertise their newest version by gossip, so downgrades and unreachable members are covered.
Releases before 0.2.0 advertise nothing and are identified by their handshake.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from twisted.python.failure import Failure

from dynamo.errors import StorageFault
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.protocol_store import (
    KnownVersions,
    MemberVersion,
    ProtocolVersionStore,
)
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import (
    BALANCED_FRAGMENTS,
    DISK_SIZES,
    EVICTIONS,
    FIRST_RELEASE,
    MULTI_PROCESS_HOSTS,
    RELEASE_0_1,
    RETAINED_BUCKETS,
    UNKNOWN,
    decode_version,
)
from dynamo.log import make_logger

log = make_logger()


class ProtocolVersionTracker:
    """Tracks the protocol versions of this node and the other members.

    `release` is the range that this release supports. `retaining` is `BucketTable.retaining_names`.
    """

    def __init__(
        self,
        name: str,
        release: tuple[int, int],
        store: ProtocolVersionStore,
        layouts: LayoutStore,
        retaining: Collection[str] = (),
    ) -> None:
        self._retaining = retaining
        self._name = name
        self.release = release
        self._store = store
        self._layouts = layouts
        self._stored_minimum, known_versions = store.load()
        self._members = known_versions.members
        self.met = known_versions.met
        """The protocol versions older than release 0.2.0 that this cluster has ever run."""
        self._cached_layout: Layout | None = None
        """The layout for which the common protocol version is cached; None if invalidated."""
        self._common_version = UNKNOWN
        self._is_saving = self._is_unsaved = False

    @property
    def oldest(self) -> int:
        """The permanent minimum protocol version that this node requires of members."""
        return max(self.release[0], self._stored_minimum)

    @property
    def _required_version(self) -> int:
        """The minimum protocol version that the features now in use require, or `UNKNOWN`."""
        return max(self._required_by_ring, RETAINED_BUCKETS if self._retaining else UNKNOWN)

    @property
    def _required_by_ring(self) -> int:
        """The minimum protocol version, raised while the ring has evicted members, or multi-process
        or multi-disk hosts."""
        layout = self._layouts.layout
        if layout.evicted:
            return max(self._stored_minimum, EVICTIONS)
        if layout.balances_fragments:
            return max(self._stored_minimum, BALANCED_FRAGMENTS)
        process_version = MULTI_PROCESS_HOSTS if layout.has_secondary_members else UNKNOWN
        return max(self._stored_minimum, DISK_SIZES if layout.has_disks else process_version)

    @property
    def speaks(self) -> tuple[int, int]:
        """The protocol range that this node advertises."""
        # Protocol 2 nodes identify as version 1, and must not reject this node as too new.
        is_hidden = self._required_version <= RELEASE_0_1
        return (
            self.release
            if is_hidden
            else (max(self.oldest, self._required_version), self.release[1])
        )

    @property
    def has_first_release(self) -> bool:
        """True if a member runs the first release, also one that is not in the ring yet."""
        return self.oldest <= FIRST_RELEASE and any(
            self.version_of(name) == FIRST_RELEASE for name in self._members
        )

    @property
    def has_had_first_release(self) -> bool:
        """True if any member of this cluster has ever run the first release."""
        layout = self._layouts.layout
        # That release's layouts have no shared key; upgraded ones use the numeric lineage id.
        has_legacy_key = layout.version > 0 and layout.shared_key.isdigit()
        return has_legacy_key or FIRST_RELEASE in self.met

    def all_support(self, version: int) -> bool:
        """Return True if all ring members support protocol `version`. The result is cached.

        A member that is down counts with its last known version. The result is False while that is
        unknown or there is no ring, and always True after `raise_min_version(version)`.
        """
        layout = self._layouts.layout
        if layout is not self._cached_layout:
            self._cached_layout = layout
            common_version = min(map(self.version_of, layout.names()), default=UNKNOWN)
            self._common_version = max(common_version, self._required_by_ring)
        return version <= self._common_version or version <= self._stored_minimum

    def has_member_before(self, version: int) -> bool:
        """Return True if a ring member is known to lack protocol `version`.

        Use this instead of `all_support` where the behaviour for older members erases data.
        """
        return not self.all_support(version) and any(
            self.version_of(name) != UNKNOWN for name in self.members_before(version)
        )

    def members_before(self, version: int) -> list[str]:
        """Return the ring members that are not known to support protocol `version`."""
        return [name for name in self._layouts.layout.names() if self.version_of(name) < version]

    def version_of(self, name: str) -> int:
        """Return the newest protocol version that a member supports, or `UNKNOWN`."""
        if name == self._name:
            return self.release[1]
        member_version = self._members.get(name)
        return (
            UNKNOWN if member_version is None else member_version.newest or self._likely_version()
        )

    async def raise_min_version(self, version: int) -> None:
        """Refuse members that do not speak `version` from now on, also after a restart.

        Call this when `all_support(version)`, before anything is stored or sent that older members
        would damage. It costs one commit the first time, and nothing later. The other members
        follow at their next handshake with this node. Raises `StorageFault`.
        """
        if version > self._stored_minimum:
            await self._store.save_min_version(version)
            self._stored_minimum = max(self._stored_minimum, version)
            self._cached_layout = None

    def is_refused(self, name: str) -> bool:
        """Return True if a member's protocol version is known to be below the required minimum."""
        required_version = self._required_version
        return required_version > UNKNOWN and UNKNOWN < self.version_of(name) < required_version

    def incompatibility_reason(self, hello: NodeInfo, local_release: str) -> str:
        """Return why this member's release is incompatible with this node, or ""."""
        (oldest, newest) = hello.versions
        release_clause = f"runs release {hello.version or '0.1'}"
        if newest < self.release[0] or self.release[1] < oldest:
            adjective = "old" if newest < self.release[0] else "new"
            return (
                f"{release_clause}, which is too {adjective} for release {local_release} on "
                "this node; do not skip a release when you upgrade"
            )
        if newest < self.oldest:
            return (
                f"{release_clause}, which would damage data that later releases have written to "
                f"this cluster; upgrade it to release {local_release}"
            )
        if newest < RETAINED_BUCKETS and self._retaining:
            return (
                f"{release_clause}, which would free the data of deleted and undeleted buckets; "
                f"upgrade it to release {local_release}, or purge those buckets first"
            )
        if newest < self._required_version and self._layouts.layout.evicted:
            return (
                f"{release_clause}, which cannot work with evicted members; upgrade it to release "
                f"{local_release}, or first remove them as `dynamo doctor` advises"
            )
        if newest < self._required_version and self._layouts.layout.balances_fragments:
            return (
                f"{release_clause}, which cannot compute the placement of a cluster that was "
                "created with several disks by a later release; upgrade it to release "
                f"{local_release}"
            )
        if newest < self._required_version and self._layouts.layout.has_disks:
            return (
                f"{release_clause}, which cannot work with hosts that have several disks; upgrade "
                f"it to release {local_release}"
            )
        if newest < self._required_version:
            return (
                f"{release_clause}, which cannot work with hosts that have several processes; "
                f"upgrade it to release {local_release}, or set node.processes to 1 on all hosts "
                "first"
            )
        return ""

    def update_from_gossip(self, member: MemberRecord) -> None:
        """Record the protocol version that a member advertises by gossip."""
        newest = decode_version(member.meta)
        member_version = self._members.get(member.name)
        if member_version is not None and member_version.identity == member.identity:
            if member.incarnation < member_version.incarnation:
                return
            if newest == UNKNOWN and member_version.newest <= RELEASE_0_1:
                return
        self._set_version(member, newest)

    async def update_from_hello(self, member: MemberRecord, hello: NodeInfo) -> None:
        """Record the protocol versions in a member's handshake, and adopt its minimum."""
        newest = hello.versions[1]
        if decode_version(member.meta) == UNKNOWN and newest <= RELEASE_0_1:
            self._set_version(member, newest)
        legacy_versions = tuple(
            sorted({*self.met, *hello.met, newest} & {FIRST_RELEASE, RELEASE_0_1})
        )
        if legacy_versions != self.met:
            self.met = legacy_versions
            self._cached_layout = None
            self._save()
        if self.oldest < hello.format <= self.release[1] and self._layouts.layout.has_member(
            member.name
        ):
            with suppress(StorageFault):  # The next handshake tries again.
                await self.raise_min_version(hello.format)

    def forget(self, name: str) -> None:
        if self._members.pop(name, None) is not None:
            self._cached_layout = None
            self._save()

    def _likely_version(self) -> int:
        """Guess the protocol of a pre-0.2.0 member before its handshake; only one is in use at a
        time."""
        is_first = self.has_had_first_release and RELEASE_0_1 not in self.met
        return FIRST_RELEASE if is_first and self._stored_minimum < RELEASE_0_1 else RELEASE_0_1

    def _set_version(self, member: MemberRecord, newest: int) -> None:
        member_version = self._members.get(member.name)
        has_changed = member_version is None or member_version.newest != newest
        self._members[member.name] = MemberVersion(newest, member.identity, member.incarnation)
        if has_changed:
            self._cached_layout = None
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
