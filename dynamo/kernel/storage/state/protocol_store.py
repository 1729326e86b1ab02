"""Persists the minimum protocol version and peers' versions (`dynamo.kernel.wire.protocol`)."""

from functools import partial

import attrs
import msgspec
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.kernel.storage.disk.engine import Engine, Transaction
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.old_formats.store_age import convert_protocol
from dynamo.kernel.storage.row_codec import Codec

OLDEST_ROW = b"oldest protocol"
"""The `meta` key for the minimum protocol version, once it has been raised."""

MEMBERS_ROW = b"protocols of members"
"""The `meta` key for `KnownVersions`."""


class MemberVersion(msgspec.Struct, frozen=True, array_like=True):
    """A member's highest protocol version, and the incarnation that reported it."""

    newest: int
    identity: int
    incarnation: int


class KnownVersions(msgspec.Struct, frozen=True, array_like=True):
    """What this node knows about other members' protocol versions."""

    members: dict[str, MemberVersion] = {}
    met: tuple[int, ...] = ()
    """The versions up to `UNVERSIONED` that this cluster has ever run. They select token keys."""


KNOWN_VERSIONS: Codec[KnownVersions] = Codec(KnownVersions)


@attrs.define
class ProtocolVersionStore:
    """Loads and saves protocol versions. Writes succeed even on a full disk."""

    engine: Engine
    committer: GroupCommitter

    def load(self) -> tuple[int, KnownVersions]:
        """Return the minimum protocol version (0 if never raised) and the members' versions.

        A corrupt row is treated as missing, since both can be relearned from other members.
        """
        read = partial(read_optional_fact, self.engine.view())
        data = read(MEMBERS_ROW)
        known_versions = KNOWN_VERSIONS.decode(data) if data else KnownVersions()
        for name, member in known_versions.members.items():
            known_versions.members[name] = replace(member, newest=convert_protocol(member.newest))
        return int.from_bytes(read(OLDEST_ROW)), known_versions

    def save_min_version(self, version: int) -> Deferred[None]:
        """Persist the minimum protocol version, unless a higher one is already stored."""

        @frees_space
        def job(txn: Transaction) -> None:
            stored_version = int.from_bytes(read_optional_fact(txn, OLDEST_ROW))
            write_fact(txn, OLDEST_ROW, max(stored_version, version).to_bytes(4))

        return self.committer.submit(job)

    def save_members(self, known_versions: KnownVersions) -> Deferred[None]:
        data = KNOWN_VERSIONS.encode(known_versions)
        return self.committer.submit(frees_space(lambda txn: write_fact(txn, MEMBERS_ROW, data)))
