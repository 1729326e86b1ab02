"""The state that a node keeps besides records: its identity, and the members it has met.

It is small, so it is read once at the start and kept in memory. Changes are jobs of the group
commit. They take effect in memory only when they are on disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import attrs
from twisted.internet.defer import Deferred, succeed

from dynamo import __version__
from dynamo.errors import Corrupt
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.storage.disk.engine import Engine, Transaction, View
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.facts import read_fact, write_fact
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.row_codec import ACTORS, REMEMBERED, ROW_FORMAT
from dynamo.kernel.storage.state.store_format import USUAL, check_format, format_of, raise_format
from dynamo.log import make_logger

ACTOR = b"actor"
ACTORS_KEY = b"actors"
IDENTITY = b"identity"
INCARNATION = b"incarnation"
REMEMBERED_KEY = b"remembered"
CLUSTER = b"cluster"

FILE = b"file"
"""The row of `meta` with the inode of the store's file when it was last opened."""

RELEASE = b"release"
"""The row of `meta` with the release that made the data directory. The first ones wrote none."""

REFILL = b"refill"
"""The row of `meta` that exists while this node recovers data from other nodes."""

log = make_logger()


@attrs.define
class NodeState:
    """The identity of this node and the members it has met, as stored in its data directory."""

    engine: Engine
    committer: GroupCommitter

    actor: str = ""
    """The name by which this node signs its dots. It is empty in a new data directory, until the
    other members have confirmed a name that was never used."""

    cluster: str = ""
    """The cluster's name and partitions, such as "demo/1024". Empty until the node has joined."""

    actors: dict[str, str] = attrs.field(factory=dict)
    """The last known actor of each member, by the member's name."""

    number: int = 0
    """A random number that tells this data directory from others of the same node name. 0 means
    that none was drawn yet."""

    incarnation: int = 0
    """The last SWIM incarnation that this node has claimed."""

    remembered: list[MemberRecord] = attrs.field(factory=list)
    """The members that gossip knew when they were last stored."""

    is_older: bool = False
    """True if a release without access keys made the data directory."""

    refilling: bool = False
    """True while this node recovers data from other nodes. It has lost its disk, or it owns keys
    whose data it never had."""

    refill_watchers: list[Callable[[], object]] = attrs.field(factory=list)
    """Called when such a recovery begins, also if an earlier one has not ended."""

    refills_coming: int = 0
    """The number of commits in progress that start such a recovery."""

    @property
    def has_all_data(self) -> bool:
        """True if this node has an actor and all data that it should hold."""
        return not self.refilling and self.actor != ""

    def load(self) -> None:
        """Load the state from the data directory.

        Raises `StorageFault` if this release cannot read its format, and `Corrupt` if the node's
        identity is damaged.
        """
        view = self.engine.view()
        number = format_of(view)
        facts = [(row, data) for row in (ACTOR, IDENTITY) if (data := view.get("meta", row))]
        check_format(number, facts)
        if 0 < number < USUAL:
            sole_outcome(self.engine.commit([frees_space(lambda txn: raise_format(txn, USUAL))]))
        try:
            self._read(self.engine.view())
        except Corrupt as error:
            raise Corrupt(
                f"The identity of this node in the data directory is corrupt: {error}"
            ) from error

    def _read(self, view: View) -> None:
        self.actor = (read_fact(view, ACTOR) or b"").decode()
        self.cluster = (read_fact(view, CLUSTER) or b"").decode()
        held = read_fact(view, ACTORS_KEY)
        if held is not None:
            self.actors = ACTORS.decode(held)
        self.number = int.from_bytes(read_fact(view, IDENTITY) or b"")
        self.incarnation = int.from_bytes(read_fact(view, INCARNATION) or b"")
        self.is_older = self.actor != "" and view.get("meta", RELEASE) is None
        self.refilling = view.get("meta", REFILL) is not None
        # If this is corrupt, the node must not start.
        read_fact(view, actor_epochs.ACTOR_EPOCH)
        try:
            known = read_fact(view, REMEMBERED_KEY)
        except Corrupt as error:
            log.error("The stored list of members is corrupt. The seeds are asked: {e}", e=error)
        else:
            if known is not None:
                self.remembered = REMEMBERED.decode(known)

    def save_incarnation(self, number: int, incarnation: int) -> Deferred[None]:
        """Store the directory's number and the SWIM incarnation that this node claims.

        The others do not see the node before this is stored, so it also works on a full disk.
        """

        @frees_space
        def job(txn: Transaction) -> None:
            self._write_fact(txn, IDENTITY, number.to_bytes(4))
            self._write_fact(txn, INCARNATION, incarnation.to_bytes(8))

        def take(_: None) -> None:
            self.number, self.incarnation = number, incarnation

        return self.committer.submit(job, take)

    def save_remembered(self, members: Iterable[MemberRecord]) -> Deferred[None]:
        """Store the members that gossip knows, for the next start."""
        data = REMEMBERED.encode(list(members))
        return self.committer.submit(
            frees_space(lambda txn: self._write_fact(txn, REMEMBERED_KEY, data))
        )

    def save(
        self, actor: str, cluster: str, *, refill: bool = False, actor_epoch: int = 0
    ) -> Deferred[None]:
        """Store the node's actor and cluster. They take effect when the Deferred fires.

        With `refill` the node starts to recover data that other nodes may have. `actor_epoch` is
        the number of its first actor epoch, or 0 for the usual one.
        """

        def job(txn: Transaction) -> None:
            self._write_fact(txn, ACTOR, actor.encode())
            # Without a stored bound the node could not tell false claims about its dots.
            actor_epochs.note_given(txn, 0)
            self._write_fact(txn, CLUSTER, cluster.encode())
            self._write_fact(txn, RELEASE, __version__.encode())
            if refill:
                self._write_fact(txn, REFILL, ROW_FORMAT)
            if actor_epoch:
                actor_epochs.start_actor_epoch(txn, actor_epoch)

        def take(_: None) -> None:
            self.actor, self.cluster, self.refilling = actor, cluster, refill

        return self.committer.submit(job, take)

    def start_actor_epoch(self, actor_epoch: int, *, refill: bool) -> Deferred[None]:
        """Start the actor epoch with the number `actor_epoch`, which must never have been used
        (`dynamo.kernel.storage.records.actor_epochs`). With `refill` the node also starts to
        recover lost data."""

        @frees_space
        def job(txn: Transaction) -> None:
            actor_epochs.start_actor_epoch(txn, actor_epoch)
            if refill:
                self._write_fact(txn, REFILL, ROW_FORMAT)

        # Do not wait for the commit, because the records served until then may be outdated.
        if refill:
            self.begin_refill()
        return self.committer.submit(job)

    def begin_refill(self) -> None:
        """Recover data from other nodes from now on. The caller stores that on disk."""
        self.refilling = True
        for watcher in self.refill_watchers:
            watcher()

    def end_refill(self) -> Deferred[None]:
        """Store that all lost data is recovered, unless another recovery is about to start."""

        if self.refills_coming:
            return succeed(None)

        def take(_: None) -> None:
            self.refilling = False

        return self.committer.submit(frees_space(lambda txn: txn.delete("meta", REFILL)), take)

    def save_actors(self) -> Deferred[None]:
        """Store each member's last known actor, so that a member without a disk can ask for it."""
        data = ACTORS.encode(dict(sorted(self.actors.items())))
        return self.committer.submit(
            frees_space(lambda txn: self._write_fact(txn, ACTORS_KEY, data))
        )

    def _write_fact(self, txn: Transaction, key: bytes, said: bytes) -> None:
        raise_format(txn, USUAL)
        write_fact(txn, key, said)
