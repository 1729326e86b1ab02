"""A node's persistent identity and member list.

The state is loaded once at startup. Changes go through the group commit, and take effect in memory
only once they are durable.
"""

from collections.abc import Callable, Iterable
from hashlib import blake2b

import attrs
from twisted.internet.defer import Deferred, succeed

from dynamo import __version__
from dynamo.errors import Corrupt
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.storage.buckets import index
from dynamo.kernel.storage.disk.engine import Engine, Transaction, View
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.facts import (
    RELEASE,
    STORE_EPOCH,
    read_fact,
    read_optional_fact,
    write_fact,
)
from dynamo.kernel.storage.old_formats import format_rows, store_age
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.row_codec import ACTORS, ADDRESSES, MEMBER_LIST, ROW_FORMAT
from dynamo.kernel.storage.state.store_format import (
    BASE_FORMAT,
    check_format,
    raise_format_version,
    read_format,
)
from dynamo.log import make_logger

ACTOR = b"actor"
ACTORS_KEY = b"actors"
IDENTITY = b"identity"
INCARNATION = b"incarnation"
MEMBERS_KEY = b"remembered"
ADDRESSES_KEY = b"addresses"
CLUSTER = b"cluster"

BOOT = b"boot"
"""The `meta` key for the id of the last process that gossiped with this directory."""

REFILL = b"refill"
"""A `meta` key that exists while this node recovers data from other nodes."""

EMPTIED = ROW_FORMAT + b"emptied"
"""The value of `REFILL` if the node has lost its disk, or records that it cannot name."""

log = make_logger()


def write_refill(txn: Transaction, *, is_emptied: bool = False) -> None:
    """Persist the start of data recovery. An unfinished recovery of a lost disk stays one."""
    is_emptied = is_emptied or read_is_emptied(txn)
    write_fact(txn, REFILL, EMPTIED if is_emptied else ROW_FORMAT)


def read_is_emptied(view: View) -> bool:
    return read_optional_fact(view, REFILL) == EMPTIED


@attrs.define(repr=False)
class NodeState:
    """This node's identity, known members and recovery status."""

    engine: Engine
    committer: GroupCommitter

    actor: str = ""
    """This node's id in vector clocks. Empty in a new data directory, until the other members have
    confirmed an unused one."""

    cluster: str = ""
    """The cluster's name and partition count, such as "demo/1024". Empty until joined."""

    actors: dict[str, str] = attrs.field(factory=dict)
    """The last known actor of each member, by the member's name."""

    directory_id: int = 0
    """A random id that distinguishes data directories with the same node name; 0 if unassigned."""

    incarnation: int = 0
    """The last SWIM incarnation that this node has claimed."""

    store_epoch: str = ""
    """An id that survives restarts, and changes whenever committed rows may have been lost: in a
    new, rebuilt or rolled-back store. Peers check this member's fragments again when it changes."""

    saved_members: list[MemberRecord] = attrs.field(factory=list)
    """The gossip member list, as last persisted."""

    addresses: list[str] = attrs.field(factory=list)
    """The addresses that members have had, as last persisted."""

    previous_boot: str = ""
    """The id of the process that used the directory before this one, or "" if unknown."""

    boot: str = ""
    """The id of this process."""

    has_unnumbered_purges: bool = False
    """True if the directory was created before tombstone purges had generations."""

    is_refilling: bool = False
    """True while this node recovers data from other nodes. It has lost its disk, or it owns keys
    whose data it never had."""

    is_emptied: bool = False
    """True while it is refilling because it has lost its disk, or records that it cannot name."""

    refill_watchers: list[Callable[[], object]] = attrs.field(factory=list)
    """Callbacks for each start of data recovery, even if an earlier recovery is still running."""

    pending_refills: int = 0
    """The number of pending commits that will start data recovery."""

    @property
    def has_all_data(self) -> bool:
        """True if this node has an actor and all data that it should hold."""
        return not self.is_refilling and self.actor != ""

    def load(self) -> None:
        """Load the state from the data directory.

        Raises `StorageFault` if this release cannot read its format, and `Corrupt` if the node's
        identity is damaged.
        """
        view = self.engine.view()
        format_version = read_format(view)
        facts = [(row, data) for row in (ACTOR, IDENTITY) if (data := view.get("meta", row))]
        check_format(format_version, facts)
        if 0 < format_version < format_rows.FIRST_PACKED_FORMAT:
            sole_outcome(
                self.engine.commit(
                    [frees_space(lambda txn: raise_format_version(txn, BASE_FORMAT))]
                )
            )
        try:
            self._read_facts(self.engine.view())
        except Corrupt as error:
            raise Corrupt(
                f"The identity of this node in the data directory is corrupt: {error}"
            ) from error

    def _read_facts(self, view: View) -> None:
        self.actor = (read_fact(view, ACTOR) or b"").decode()
        self.cluster = (read_fact(view, CLUSTER) or b"").decode()
        encoded_actors = read_fact(view, ACTORS_KEY)
        if encoded_actors is not None:
            self.actors = ACTORS.decode(encoded_actors)
        self.directory_id = int.from_bytes(read_fact(view, IDENTITY) or b"")
        self.incarnation = int.from_bytes(read_fact(view, INCARNATION) or b"")
        if view.get("meta", REFILL) is None:
            self.store_epoch = store_age.read_store_epoch(view, self.incarnation)
        self.has_unnumbered_purges = self.actor != "" and store_age.has_unnumbered_purges(view)
        self.previous_boot = read_optional_fact(view, BOOT).decode()
        self.is_refilling = view.get("meta", REFILL) is not None
        self.is_emptied = read_is_emptied(view)
        # If this is corrupt, the node must not start.
        read_fact(view, actor_epochs.ACTOR_EPOCH)
        try:
            if encoded_members := read_fact(view, MEMBERS_KEY):
                self.saved_members = MEMBER_LIST.decode(encoded_members)
            if encoded_addresses := read_fact(view, ADDRESSES_KEY):
                self.addresses = ADDRESSES.decode(encoded_addresses)
        except Corrupt as error:
            log.error(
                "The stored list of members is corrupt; using the seeds instead: {e}", e=error
            )

    def save_incarnation(self, directory_id: int, incarnation: int) -> Deferred[None]:
        """Persist the directory id and the SWIM incarnation.

        Works on a full disk, because the node cannot gossip until this succeeds. Every start thus
        marks the store's format here. A commit in `load` could hide that the store was restored.
        """

        @frees_space
        def job(txn: Transaction) -> None:
            index.renew_header(
                txn, int.from_bytes(read_optional_fact(txn, INCARNATION)), incarnation
            )
            self._write_fact(txn, IDENTITY, directory_id.to_bytes(4))
            self._write_fact(txn, INCARNATION, incarnation.to_bytes(8))
            self._write_fact(txn, BOOT, self.boot.encode())
            self._write_store_epoch(txn)

        def apply(_: None) -> None:
            self.directory_id = directory_id
            self.incarnation = incarnation

        return self.committer.submit(job, apply)

    def save_members(
        self, members: Iterable[MemberRecord], addresses: Iterable[str] = ()
    ) -> Deferred[None]:
        """Persist the gossip member list and the members' former addresses for the next start."""

        @frees_space
        def job(txn: Transaction) -> None:
            self._write_fact(txn, MEMBERS_KEY, MEMBER_LIST.encode(list(members)))
            self._write_fact(txn, ADDRESSES_KEY, ADDRESSES.encode(list(addresses)))

        return self.committer.submit(job)

    def save(
        self, actor: str, cluster: str, *, refill: bool = False, actor_epoch: int = 0
    ) -> Deferred[None]:
        """Persist the node's actor and cluster. They take effect when the Deferred fires.

        `refill` starts the recovery of a lost disk. `actor_epoch` is the initial epoch, or 0 for
        the default.
        """

        def job(txn: Transaction) -> None:
            self._write_fact(txn, ACTOR, actor.encode())
            # Initialize the high-water mark, which is needed to detect forged dots.
            actor_epochs.raise_issued_bound(txn, 0)
            self._write_fact(txn, CLUSTER, cluster.encode())
            self._write_fact(txn, RELEASE, __version__.encode())
            if refill:
                write_refill(txn, is_emptied=True)
            if actor_epoch:
                actor_epochs.start_actor_epoch(txn, actor_epoch)

        def apply(_: None) -> None:
            self.actor = actor
            self.cluster = cluster
            self.is_refilling = self.is_emptied = refill

        return self.committer.submit(job, apply)

    def start_actor_epoch(self, actor_epoch: int, *, refill: bool) -> Deferred[None]:
        """Start a previously unused actor epoch, and also data recovery if `refill`."""

        @frees_space
        def job(txn: Transaction) -> None:
            actor_epochs.start_actor_epoch(txn, actor_epoch)
            self._write_store_epoch(txn)
            if refill:
                write_refill(txn)

        # Do not wait for the commit, because the records served until then may be outdated.
        self._advance_store_epoch(str(actor_epoch))
        if refill:
            self.begin_refill()
        return self.committer.submit(job)

    def start_precautionary_epoch(self, actor_epoch: int) -> Deferred[None]:
        """Start a previously unused actor epoch, although no loss of rows is known."""
        job = frees_space(lambda txn: actor_epochs.start_actor_epoch(txn, actor_epoch))
        return self.committer.submit(job)

    def renew_store_epoch(self, nonce: str) -> Deferred[None]:
        """Start a new store epoch. No other process may use the same `nonce`."""
        self._advance_store_epoch(nonce)
        return self.committer.submit(frees_space(lambda txn: self._write_store_epoch(txn)))

    def _advance_store_epoch(self, nonce: str) -> None:
        self.store_epoch = blake2b((self.store_epoch + nonce).encode(), digest_size=8).hexdigest()

    def _write_store_epoch(self, txn: Transaction) -> None:
        incarnation = read_optional_fact(txn, INCARNATION) or bytes(8)
        self._write_fact(txn, STORE_EPOCH, incarnation + self.store_epoch.encode())

    def begin_refill(self, *, is_emptied: bool = False) -> None:
        """Enter data recovery and notify watchers. The caller persists the flag."""
        self.is_refilling = True
        self.is_emptied |= is_emptied
        for watcher in self.refill_watchers:
            watcher()

    def end_refill(self) -> Deferred[None]:
        """Record that data recovery is complete, unless another recovery is about to start."""

        if self.pending_refills:
            return succeed(None)

        def apply(_: None) -> None:
            self.is_refilling = self.is_emptied = False

        return self.committer.submit(frees_space(lambda txn: txn.delete("meta", REFILL)), apply)

    def save_actors(self) -> Deferred[None]:
        """Persist each member's last known actor, which it requests after losing its disk."""
        data = ACTORS.encode(dict(sorted(self.actors.items())))
        job = frees_space(lambda txn: self._write_fact(txn, ACTORS_KEY, data))
        return self.committer.submit(job)

    def _write_fact(self, txn: Transaction, key: bytes, value: bytes) -> None:
        raise_format_version(txn, BASE_FORMAT)
        write_fact(txn, key, value)
