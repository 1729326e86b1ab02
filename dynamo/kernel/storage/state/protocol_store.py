"""The versions of the protocol (`dynamo.kernel.wire.protocol`) that a node keeps on disk."""

from __future__ import annotations

import attrs
import msgspec
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt
from dynamo.kernel.storage.disk.engine import Engine, Transaction
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_fact, read_sound_fact, write_fact
from dynamo.kernel.storage.row_codec import Codec
from dynamo.kernel.storage.state.node_state import FILE, RELEASE
from dynamo.kernel.storage.state.store_format import raise_format
from dynamo.kernel.wire.protocol import CONDITIONAL_WRITES, RESERVED_DOTS
from dynamo.log import make_logger

OLDEST_ROW = b"oldest protocol"
"""The row of `meta` that exists if the node has raised the oldest version that it speaks."""

MEMBERS_ROW = b"protocols of members"
"""The row of `meta` with the `KnownVersions`."""

STORE_FORMATS = {CONDITIONAL_WRITES: 4}
"""The format that a store gets with each oldest version, so that older releases do not start on it.
"""

log = make_logger()


class MemberVersion(msgspec.Struct, frozen=True, array_like=True):
    """The newest version that a member speaks, and the member's record that this is known from."""

    newest: int
    """`UNKNOWN` if the member runs a release before 0.2.0, and has not said which one."""

    identity: int
    incarnation: int


class KnownVersions(msgspec.Struct, frozen=True, array_like=True):
    """All that a node has learnt about the versions of other members."""

    members: dict[str, MemberVersion] = {}
    met: tuple[int, ...] = ()
    """As in `NodeInfo`."""


KNOWN: Codec[KnownVersions] = Codec(KnownVersions)


@attrs.define
class ProtocolStore:
    """Reads and writes the two rows. Both are also written on a full disk."""

    engine: Engine
    committer: GroupCommitter

    def load(self) -> tuple[int, KnownVersions]:
        """Return the raised oldest version or 0, and the versions of the members.

        A corrupt row counts as missing, because the other members tell both again.
        """
        members = self._read(MEMBERS_ROW)
        known = KNOWN.decode(members) if members else KnownVersions(met=self._met_here())
        return int.from_bytes(self._read(OLDEST_ROW)), known

    def save_oldest(self, version: int) -> Deferred[None]:
        """Store the oldest version that this node speaks, unless a higher one is stored."""

        @frees_space
        def job(txn: Transaction) -> None:
            stored = int.from_bytes(read_sound_fact(txn, OLDEST_ROW))
            write_fact(txn, OLDEST_ROW, max(stored, version).to_bytes(4))
            if version in STORE_FORMATS:
                raise_format(txn, STORE_FORMATS[version])

        return self.committer.submit(job)

    def save_members(self, known: KnownVersions) -> Deferred[None]:
        """Store the versions of the members, for the next start."""
        data = KNOWN.encode(known)
        return self.committer.submit(frees_space(lambda txn: write_fact(txn, MEMBERS_ROW, data)))

    def _met_here(self) -> tuple[int, ...]:
        """Return the version of release 0.1.0 if that has used the store before this one."""
        is_older = self._read(RELEASE) in (b"", b"0.1.0")
        # The first release has never written this row.
        return (RESERVED_DOTS,) if is_older and self._read(FILE) else ()

    def _read(self, row: bytes) -> bytes:
        try:
            return read_fact(self.engine.view(), row) or b""
        except Corrupt as error:
            log.error(
                "A stored fact about releases is corrupt. Other members are asked: {e}",
                e=error,
            )
            return b""
