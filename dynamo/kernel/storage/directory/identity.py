"""Verifies that a data directory belongs to this node, and detects copied directories.

The directory holds the node's vector clock actor and its Paxos promises. Two processes with the
same actor would issue the same dots and lose data, so a copy must not act as the original.
"""

import os
from random import Random

from dynamo.common.paths import ABSENT_ERRORS
from dynamo.errors import DynamoError
from dynamo.kernel.model.actors import node_of, random_epoch
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.directory.decisions import RECLAIM_NAME
from dynamo.kernel.storage.disk.engine import Engine, Transaction
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.facts import INODE_KEY, read_fact, write_fact
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.records.record_reader import RecordReader
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.log import make_logger

log = make_logger()


class OutOfRing(DynamoError):
    """The data directory belongs to a decommissioned or removed member.

    The node does not start, so the error carries the directory's last `layout` and its `records`.
    """

    code = "out_of_ring"

    def __init__(self, message: str, layout: Layout, records: RecordReader) -> None:
        super().__init__(message)
        self.layout = layout
        self.records = records


def check_directory(
    config: Settings, node_state: NodeState, layout_store: LayoutStore, records: RecordReader
) -> None:
    """Raise `DynamoError` if the data directory belongs to another node or cluster, or to a member
    that has left the ring."""
    check_owner(config, node_of(node_state.actor), node_state.cluster)
    if layout_store.has_left:
        raise OutOfRing(describe_departure(config), layout_store.layout, records)


def describe_departure(config: Settings) -> str:
    return (
        f"{config.node.data_dir} belongs to a member that left the ring or was removed. It may "
        "hold files that were deleted since then. To join again, set node.data_dir to a new "
        "directory. Keep the old one until you have verified that no file is missing."
    )


def describe_replacement(config: Settings, successor: str) -> str:
    """Explain that the node at the address `successor` has replaced this data directory."""
    directory = config.node.data_dir
    return (
        f"{directory} is a former data directory of {config.node.name}. A node at {successor} has "
        "replaced it, so it may hold files that were deleted since. To use this machine, give it "
        "another node.name and a new node.data_dir. Only if the replacement is permanently lost, "
        f"run `touch {directory / RECLAIM_NAME}` and start this node again."
    )


def check_owner(config: Settings, owner: str, cluster: str) -> None:
    """Raise `DynamoError` if the stored node or cluster name, when set, is not the configured
    one."""
    data_dir = config.node.data_dir
    name = config.node.name
    if owner not in ("", name):
        raise DynamoError(
            f"{data_dir} has the data of node {owner}, but this node is named {name}. If disks or "
            f"volumes were swapped, mount that of {name} there, and change no setting. If it is "
            f"the same node, set node.name to {owner}, or the variable DYNAMO_NAME. Without that "
            "setting a node is named after its host, whose name may have changed, as that of a "
            f"container does without --hostname. If {owner} runs elsewhere and this is another "
            "node, set node.data_dir to a new directory."
        )
    configured_cluster = f"{config.cluster.name}/{config.cluster.partitions}"
    if cluster not in ("", configured_cluster):
        cluster_name, _, partitions = cluster.rpartition("/")
        raise DynamoError(
            f"{data_dir} belongs to cluster {cluster_name} with {partitions} partitions, but this "
            f"node is configured for {config.cluster.name} with {config.cluster.partitions}. "
            f"Set cluster.name to {cluster_name} and cluster.partitions to {partitions}. These two "
            "cannot be changed later. For another cluster, set node.data_dir to a new directory. "
            "If the wrong disk or volume is mounted there, mount the right one instead."
        )


def read_inode(store_dir: str | os.PathLike[str]) -> bytes:
    """Return the inode of a store's database, or b"" if there is no such file."""
    try:
        return b"%d" % os.stat(os.path.join(store_dir, "data.mdb")).st_ino
    except ABSENT_ERRORS:
        return b""


def detect_copied_directory(engine: Engine, data_dir: str | os.PathLike[str], rng: Random) -> bool:
    """Return True, and start a new actor epoch, if the database's inode has changed.

    The file may be a copy whose original is still in use; the new epoch keeps their dots distinct.
    If the directory was merely moved, the cost is small.
    """
    if not (inode := read_inode(os.path.join(data_dir, "store"))):
        return False  # The store is in memory.
    stored_inode = read_fact(engine.view(), INODE_KEY)
    if stored_inode == inode:
        return False
    has_moved = stored_inode is not None
    actor_epoch = random_epoch(rng)

    def job(txn: Transaction) -> None:
        write_fact(txn, INODE_KEY, inode)
        if has_moved:
            actor_epochs.start_actor_epoch(txn, actor_epoch)

    outcomes = engine.commit([frees_space(job)])
    if has_moved:
        sole_outcome(outcomes)  # Without the new epoch, this node must not start.
        log.warn(
            "The data directory {where} was copied or moved. If a node still runs on the original, "
            "stop one of the two. This node now uses a new vector clock actor.",
            where=data_dir,
        )
    return has_moved
