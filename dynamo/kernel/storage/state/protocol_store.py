"""Persists the minimum protocol version and peers' versions (`dynamo.kernel.wire.protocol`)."""

from __future__ import annotations

from functools import partial

import attrs
import msgspec
from twisted.internet.defer import Deferred

from dynamo.kernel.storage.disk.engine import Engine, Transaction
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.old_formats.store_age import has_run_protocol_2
from dynamo.kernel.storage.row_codec import Codec
from dynamo.kernel.storage.state.store_format import raise_format_version
from dynamo.kernel.wire.protocol import CONDITIONAL_WRITES, RELEASE_0_1

OLDEST_ROW = b"oldest protocol"
"""The `meta` key for the minimum protocol version, once it has been raised."""

MEMBERS_ROW = b"protocols of members"
"""The `meta` key for `KnownVersions`."""

STORE_FORMATS = {CONDITIONAL_WRITES: 4}
"""The store format set with each minimum protocol version, to lock out older releases."""


class MemberVersion(msgspec.Struct, frozen=True, array_like=True):
    """A member's highest protocol version, and the incarnation that reported it."""

    newest: int
    """`UNKNOWN` for a release before 0.2.0 that has not reported its version."""

    identity: int
    incarnation: int


class KnownVersions(msgspec.Struct, frozen=True, array_like=True):
    """What this node knows about other members' protocol versions."""

    members: dict[str, MemberVersion] = {}
    met: tuple[int, ...] = ()
    """The protocol versions older than release 0.2.0 that this cluster has ever run."""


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
        known_versions = KnownVersions()
        if data := read(MEMBERS_ROW):
            known_versions = KNOWN_VERSIONS.decode(data)
        elif has_run_protocol_2(self.engine.view()):
            known_versions = KnownVersions(met=(RELEASE_0_1,))
        return int.from_bytes(read(OLDEST_ROW)), known_versions

    def save_min_version(self, version: int) -> Deferred[None]:
        """Persist the minimum protocol version, unless a higher one is already stored."""

        @frees_space
        def job(txn: Transaction) -> None:
            stored_version = int.from_bytes(read_optional_fact(txn, OLDEST_ROW))
            write_fact(txn, OLDEST_ROW, max(stored_version, version).to_bytes(4))
            if version in STORE_FORMATS:
                raise_format_version(txn, STORE_FORMATS[version])

        return self.committer.submit(job)

    def save_members(self, known_versions: KnownVersions) -> Deferred[None]:
        data = KNOWN_VERSIONS.encode(known_versions)
        return self.committer.submit(frees_space(lambda txn: write_fact(txn, MEMBERS_ROW, data)))
