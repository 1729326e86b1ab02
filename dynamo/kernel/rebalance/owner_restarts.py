"""Decides whether the copies that a drain has verified survive the restart of a future owner.

They do if the new process has opened the directory that the verifying process left, at a commit no
earlier than any that this member has seen (`dynamo.kernel.wire.commit_watermarks`). Without that
proof, the directory may come from a snapshot that lacks them.
"""

from collections.abc import Container, Iterable, Sequence

import attrs

from dynamo.errors import DynamoError
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.layout.service import LayoutService
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.wire.commit_watermarks import CommitWatermarkTracker, MessageOrigin
from dynamo.kernel.wire.node_info import NodeInfo

HELLO_TIMEOUT_S = 5.0


def has_kept_data(hello: NodeInfo, verifying_boot: str, seen: Sequence[MessageOrigin]) -> bool:
    """Return True if the sender of `hello` has all that its process `verifying_boot` had.

    `seen` has the watermarks of the member's processes, with the most recent last.
    """
    if not seen or hello.refill is not None:
        return False
    if hello.boot == verifying_boot:
        return seen[-1].boot == verifying_boot
    *earlier, last = seen
    if last.boot == hello.boot and earlier:
        last = earlier[-1]
    opened_boot, opened_commit = hello.opened
    return last.boot == verifying_boot == opened_boot and opened_commit >= last.commit


@attrs.define(eq=False, repr=False)
class OwnerRestarts:
    """Follows the processes of the future owners from the start of a drain."""

    _watermarks: CommitWatermarkTracker
    _peers: PeerTable
    _layouts: LayoutService

    _boots: dict[str, str] = attrs.field(factory=dict, init=False)
    """The process of each owner that has the verified copies, or "" if none had sent a message."""

    _suspects: set[str] = attrs.field(factory=set, init=False)

    def begin(self, owners: Iterable[str]) -> None:
        self._boots = {name: self._list_boots(name)[-1] for name in owners}
        self._suspects = set()

    def suspect(self, name: str) -> None:
        """Note that a member may have restarted."""
        self._suspects.add(name)

    def list_unproven(self) -> list[str]:
        """Return the owners that may have restarted, and have not shown their state since."""
        return [
            name
            for name in self._boots
            if name in self._suspects or self._list_boots(name)[-1] != self._verifying_boot(name)
        ]

    async def find_loss(self, repaired_owners: Container[str]) -> str:
        """Examine the unproven owners. Return why the drain must start over, or "".

        An owner that is up but does not answer remains unproven. No commit records the repair of a
        chunk, so there is no proof for `repaired_owners`.
        """
        for name in self.list_unproven():
            reason = f"{host_of(name)} has restarted, and may lack copies that it had verified"
            verifying_boot = self._verifying_boot(name)
            peer = self._peers.by_name.get(name)
            if peer is None or not verifying_boot or name in repaired_owners:
                return reason
            try:
                hello = await peer.replica.hello(HELLO_TIMEOUT_S, requester=self._peers.name)
            except DynamoError:
                if self._layouts.is_awaited(name):
                    continue
                return reason
            if not has_kept_data(hello, verifying_boot, self._watermarks.watermarks_of(name)):
                return reason
            self._boots[name] = self._list_boots(name)[-1]
            self._suspects.discard(name)
        return ""

    def _verifying_boot(self, name: str) -> str:
        return self._boots[name] or self._list_boots(name)[0]

    def _list_boots(self, name: str) -> list[str]:
        """Return the processes from which a member has sent messages, oldest first, or [""]."""
        return list(self._watermarks.by_name.get(name) or [""])
