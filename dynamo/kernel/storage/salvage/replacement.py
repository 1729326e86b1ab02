"""Replaces a corrupt store with a rebuilt one, and keeps the old file with a report.

The new store is built in a separate directory and renamed into place, so an interrupted rebuild
starts over at the next startup.
"""

import os
import shutil
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import count
from pathlib import Path

import attrs

from dynamo.common.atomic_file import sync_directory
from dynamo.common.paths import exists
from dynamo.errors import Corrupt, StorageFull
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.files import bytes_free, is_disk_full, write_file
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.lmdb_file import LmdbFileParser
from dynamo.kernel.storage.disk.lmdb_locations import COPY_FOLDER, find_unreachable_target
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE
from dynamo.kernel.storage.disk.quarantine import DAMAGED_PREFIX, LOST_FILES, REPORT_FILE
from dynamo.kernel.storage.disk.spare_copies import RECORD_FILE
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.facts import INODE_KEY, STORE_EPOCH, read_fact, write_fact
from dynamo.kernel.storage.records import (
    actor_epochs,
    bucket_sizes,
    chunk_references,
    hints,
    tombstone_index,
)
from dynamo.kernel.storage.records.row_repair import SCRUB_POSITION_KEY
from dynamo.kernel.storage.row_codec import LAYOUT, META
from dynamo.kernel.storage.salvage.rebuild import RebuildOutcome, StoreRebuilder
from dynamo.kernel.storage.salvage.recheck import REBUILT_FROM
from dynamo.kernel.storage.state import layout_store, node_state, store_format
from dynamo.kernel.storage.state.standing_store import SERVED_ROW
from dynamo.text.phrases import format_count, format_size

WORK_FOLDER = "rebuilding"

DERIVED_PREFIXES = (
    bucket_sizes.TOTALS_KEY,
    bucket_sizes.SIZE_PREFIX,
    actor_epochs.RECOUNT_REQUEST,
    SCRUB_POSITION_KEY,
    REBUILT_FROM,
    tombstone_index.COUNT_KEY,
    hints.COUNT_PREFIX,
    chunk_references.PENDING_PREFIX,
    chunk_references.DIGESTS_PREFIX,
    chunk_references.UPLOAD_PREFIX,
    store_format.PREFIX,
    INODE_KEY,
    STORE_EPOCH,
)
"""Key prefixes in `meta` that describe the old store, and are not copied."""

HARMLESS_ROWS = (node_state.CLUSTER, node_state.MEMBERS_KEY, layout_store.OUT_ROW)
"""Rows of `meta` that are safe to keep even if they are stale or the others are lost."""


@attrs.frozen(kw_only=True)
class RebuildInputs:
    """Inputs to a rebuild that cannot be read from the corrupt file."""

    damage: str
    """A description of the corruption."""

    is_alone: bool
    """True if the cluster has no other member."""

    copies: int
    """The default replication factor."""

    actor_epoch: int
    """An unused actor epoch."""

    facts: dict[bytes, bytes]
    """Fallback values for rows of `meta` that may be lost."""


def replace_store(folder: Path, inputs: RebuildInputs) -> tuple[str, bool]:
    """Rebuild the store in `folder`, which the caller has locked.

    Return the report for the operator, and whether data may be permanently lost. After a
    `StorageFault` or `OSError`, the store is unchanged.
    """
    data_file = folder / DATA_FILE
    work_dir = folder / WORK_FOLDER
    archive_dir = next(
        path for n in count(1) if not exists(path := folder / f"{DAMAGED_PREFIX}{n}")
    )
    facts = inputs.facts | {REBUILT_FROM: archive_dir.name.encode()}
    has_file = exists(data_file, if_unknown=False)  # It may be a link to a dead disk.
    shutil.rmtree(work_dir, ignore_errors=True)
    try:
        outcome = _rebuild_store(data_file, work_dir, attrs.evolve(inputs, facts=facts))
        report, is_loss = compose_report(outcome, inputs, archive_dir, has_file)
        archive_dir.mkdir()
        write_file(str(archive_dir / REPORT_FILE), f"{report}\n".encode(), sync=True)
        if is_loss:
            write_file(
                str(archive_dir / LOST_FILES), _format_lost_files(outcome).encode(), sync=True
            )
        _archive_compaction(folder, archive_dir, has_file)
        _swap_data_file(data_file, work_dir / DATA_FILE, archive_dir / DATA_FILE)
    except (StorageFull, OSError) as error:
        if isinstance(error, OSError) and not is_disk_full(error.errno):
            raise
        shutil.rmtree(work_dir, ignore_errors=True)
        size = data_file.stat().st_size if has_file else 0
        raise StorageFull(
            f"{data_file} is damaged: {inputs.damage}. This node can rebuild it, but needs up to "
            f"{format_size(size + (1 << 20))} for that, and {format_size(bytes_free(str(folder)))} "
            "are free. Free up space, or copy the data directory to a larger disk."
        ) from error
    finally:
        shutil.rmtree(work_dir, ignore_errors=True)
    return report, is_loss


def create_store(folder: Path, inputs: RebuildInputs) -> None:
    """Create the store of a member that recovers all its records from the others."""
    work_dir = folder / WORK_FOLDER
    shutil.rmtree(work_dir, ignore_errors=True)
    _rebuild_store(folder / DATA_FILE, work_dir, inputs)
    (work_dir / DATA_FILE).rename(folder / DATA_FILE)
    sync_directory(folder)
    shutil.rmtree(work_dir, ignore_errors=True)


def write_rollback(txn: Transaction, actor_epoch: int) -> None:
    """Make a store recover that has forgotten its last dots, votes and records."""
    actor_epochs.start_actor_epoch(txn, actor_epoch)
    _write_recovery(txn, is_emptied=False)


def _write_recovery(txn: Transaction, *, is_emptied: bool) -> None:
    if (layout := read_fact(txn, layout_store.LAYOUT_ROW)) is not None:
        node_state.write_refill(txn, is_emptied=is_emptied)
        layout_store.record_lost_votes(txn, LAYOUT.decode(layout).version + 1)


def _rebuild_store(data_file: Path, work_dir: Path, inputs: RebuildInputs) -> RebuildOutcome:
    with ExitStack() as stack:
        file = (
            stack.enter_context(closing(LmdbFileParser(str(data_file))))
            if exists(data_file, if_unknown=False)
            else None
        )
        engine = stack.enter_context(closing(LmdbEngine(work_dir)))
        rebuilder = StoreRebuilder(file, engine, inputs.is_alone, inputs.copies)
        rebuilder.copy_tables()
        finish_store(rebuilder, inputs)
        return rebuilder.outcome


def finish_store(rebuilder: StoreRebuilder, inputs: RebuildInputs) -> None:
    """Complete a rebuild whose tables are copied, so that a node can start from the result."""
    rebuilder.complete()
    sole_outcome(
        rebuilder.engine.commit([frees_space(partial(_write_node_state, rebuilder, inputs))])
    )


def _write_node_state(rebuilder: StoreRebuilder, inputs: RebuildInputs, txn: Transaction) -> None:
    """Write the node's metadata. If any of it is lost, the node rejoins with a new identity."""
    meta_rows = dict([*rebuilder.orphaned_meta, *rebuilder.meta.items()])
    format_version = store_format.highest_format(meta_rows)
    store_format.check_format(format_version, [])
    # If the format number is lost, assume the newest format of this release.
    store_format.raise_format_version(
        txn, max(format_version or max(store_format.FORMATS), store_format.BASE_FORMAT)
    )
    for row, value in inputs.facts.items():
        write_fact(txn, row, value)
    is_meta_intact = not rebuilder.gaps["meta"]
    for row, data in meta_rows.items():
        if (is_meta_intact and not row.startswith(DERIVED_PREFIXES)) or row.startswith(
            hints.TARGET_PREFIX
        ):
            txn.put("meta", row, data)
        elif row in HARMLESS_ROWS and (row in rebuilder.meta or row not in inputs.facts):
            with suppress(Corrupt):
                write_fact(txn, row, bytes(META.unseal(row, data)))
    if not is_meta_intact:  # It may have served after any purge, so a replay only sets files aside.
        write_fact(txn, SERVED_ROW, b"\xff" * 8)
    actor_epochs.start_actor_epoch(txn, inputs.actor_epoch)
    if not inputs.is_alone:
        _write_recovery(txn, is_emptied=rebuilder.outcome.has_unknown_losses)


def _archive_compaction(folder: Path, archive_dir: Path, has_file: bool) -> None:
    """Keep what a compaction has left, which may now have rows that the new store lacks.

    The node would otherwise delete an unfinished copy, and advise deleting those in the spare.
    """
    for name in (RECORD_FILE,) if has_file else (RECORD_FILE, COPY_FOLDER):
        with suppress(FileNotFoundError):
            (folder / name).rename(archive_dir / name)


def _swap_data_file(data_file: Path, new_file: Path, archived_file: Path) -> None:
    if target := find_unreachable_target(data_file):
        archived_file.symlink_to(data_file.parent / target)
    elif exists(data_file):
        try:
            os.link(data_file, archived_file)
        except OSError:
            data_file.rename(archived_file)  # Some file systems lack hard links.
    sync_directory(str(archived_file.parent))
    sync_directory(str(data_file.parent))
    new_file.replace(data_file)
    sync_directory(str(data_file.parent))


def compose_report(
    outcome: RebuildOutcome, inputs: RebuildInputs, archive_dir: Path, is_archived: bool
) -> tuple[str, bool]:
    """Return the report on a rebuild, and whether data may be permanently lost."""
    report = [
        f"{archive_dir.parent / DATA_FILE} was damaged: {inputs.damage}.",
        f"The node has built a new store, with {format_count(outcome.records, 'record')} of files.",
    ]
    loss_notes = []
    if outcome.lost_count:
        loss_notes.append(
            f"It has lost the only copy of {format_count(outcome.lost_count, 'file')}."
        )
    if outcome.uncertain_count:
        loss_notes.append(
            f"It has found {format_count(outcome.uncertain_count, 'file')} only in orphaned pages. "
            "Such a file may be outdated, or may have been deleted."
        )
    if outcome.lost_count or outcome.uncertain_count:
        loss_notes.append(f"{archive_dir / LOST_FILES} lists their names.")
    if outcome.has_unknown_losses and (inputs.is_alone or inputs.copies == 1):
        loss_notes.append(
            "Other files or their latest changes may be lost, whose names are not known."
        )
    if outcome.has_lost_buckets and inputs.is_alone:
        loss_notes.append(
            "Buckets and access keys may be lost or in an earlier state, so check them. A bucket "
            "that is recreated may regain its files."
        )
    if not inputs.is_alone:
        report.append("It recovers missing files from the other members, if they have a replica.")
    elif not loss_notes:
        report.append("No file is lost.")
    archive_notes = [f"The damaged file is kept in {archive_dir}."] if is_archived else []
    return " ".join([*report, *loss_notes, *archive_notes]), bool(loss_notes)


def _format_lost_files(outcome: RebuildOutcome) -> str:
    lines = [f"lost\t{name}\n" for name in dict.fromkeys(outcome.lost_names)]
    lines += [f"uncertain\t{name}\n" for name in dict.fromkeys(outcome.uncertain_names)]
    return "".join(lines)
