"""The versions of the protocol (`dynamo.wire.protocol`) that a node keeps on disk."""

from __future__ import annotations

from collections.abc import Mapping

import attrs
import msgspec
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt
from dynamo.log import make_logger
from dynamo.storage.disk.engine import Engine, Transaction
from dynamo.storage.disk.group_commit import GroupCommitter
from dynamo.storage.disk.transaction import frees_space
from dynamo.storage.records import accounting
from dynamo.wire.row_codec import Codec

OLDEST_ROW = b"oldest protocol"
"""The row of `meta` that exists if the node has raised the oldest version that it speaks."""

MEMBERS_ROW = b"protocols"
"""The row of `meta` with the last known version of each member."""

log = make_logger()


class MemberVersion(msgspec.Struct, frozen=True, array_like=True):
    """The newest version that a member speaks, and the member's record that this is known from."""

    newest: int
    identity: int
    incarnation: int


MEMBERS: Codec[dict[str, MemberVersion]] = Codec(dict[str, MemberVersion])


@attrs.define
class ProtocolStore:
    """Reads and writes the two rows. Both are also written on a full disk."""

    engine: Engine
    committer: GroupCommitter

    def load(self) -> tuple[int, dict[str, MemberVersion]]:
        """Return the raised oldest version or 0, and the versions of the members.

        A corrupt row counts as missing, because the other members tell both again.
        """
        members = self._read(MEMBERS_ROW)
        return int.from_bytes(self._read(OLDEST_ROW)), MEMBERS.decode(members) if members else {}

    def save_oldest(self, version: int) -> Deferred[None]:
        """Store the oldest version that this node speaks, unless a higher one is stored."""

        @frees_space
        def job(txn: Transaction) -> None:
            try:
                stored = int.from_bytes(accounting.read_fact(txn, OLDEST_ROW) or b"")
            except Corrupt:
                stored = 0
            accounting.write_fact(txn, OLDEST_ROW, max(stored, version).to_bytes(4))

        return self.committer.submit(job)

    def save_members(self, members: Mapping[str, MemberVersion]) -> Deferred[None]:
        """Store the versions of the members, for the next start."""
        data = MEMBERS.encode(dict(sorted(members.items())))
        return self.committer.submit(
            frees_space(lambda txn: accounting.write_fact(txn, MEMBERS_ROW, data))
        )

    def _read(self, row: bytes) -> bytes:
        try:
            return accounting.read_fact(self.engine.view(), row) or b""
        except Corrupt as error:
            log.error(
                "The stored versions of the protocol are corrupt. Other members are asked: {e}",
                e=error,
            )
            return b""
