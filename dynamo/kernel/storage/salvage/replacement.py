"""Replaces a corrupt store with a rebuilt one, and keeps the old file with a report.

The new store is built in a separate directory and renamed into place, so an interrupted rebuild
starts over at the next startup.
"""

from __future__ import annotations

import os
import shutil
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import count
from pathlib import Path

import attrs

from dynamo.errors import Corrupt, StorageFull
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.files import bytes_free, is_full, write_file
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.lmdb_file import LmdbFile
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE
from dynamo.kernel.storage.disk.quarantine import DAMAGED, LOST_FILES, REPORT
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.facts import read_fact, write_fact
from dynamo.kernel.storage.records import (
    actor_epochs,
    bucket_sizes,
    chunk_references,
    hints,
    set_aside,
    tombstone_index,
)
from dynamo.kernel.storage.records.row_repair import SCRUBBING
from dynamo.kernel.storage.row_codec import LAYOUT, META, ROW_FORMAT
from dynamo.kernel.storage.salvage.rebuild import Rebuild, RebuildOutcome
from dynamo.kernel.storage.salvage.recheck import REBUILT_FROM
from dynamo.kernel.storage.state import layout_store, node_state, store_format
from dynamo.runtime.atomic_file import sync_directory
from dynamo.runtime.paths import exists
from dynamo.text.phrases import format_count, format_size

WORK_FOLDER = "rebuilding"

DERIVED = (
    bucket_sizes.TOTALS,
    bucket_sizes.SIZE,
    actor_epochs.DOUBTFUL,
    SCRUBBING,
    REBUILT_FROM,
    tombstone_index.COUNT,
    hints.COUNT_PREFIX,
    chunk_references.PENDING,
    chunk_references.DIGESTS,
    store_format.PREFIX,
    node_state.FILE,
    node_state.STORE_EPOCH,
)
"""Key prefixes in `meta` that describe the old store, and are not copied."""

HARMLESS = (node_state.CLUSTER, node_state.REMEMBERED_KEY, layout_store.OUT_ROW)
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
    data = folder / DATA_FILE
    work = folder / WORK_FOLDER
    aside = next(path for n in count(1) if not exists(path := folder / f"{DAMAGED}{n}"))
    facts = inputs.facts | {REBUILT_FROM: aside.name.encode()}
    shutil.rmtree(work, ignore_errors=True)
    try:
        losses = _rebuild(data, work, attrs.evolve(inputs, facts=facts))
        report, is_loss = _summary(losses, inputs, aside, exists(data))
        aside.mkdir()
        write_file(str(aside / REPORT), f"{report}\n".encode(), sync=True)
        if is_loss:
            write_file(str(aside / LOST_FILES), _names(losses).encode(), sync=True)
        _swap(data, work / DATA_FILE, aside / DATA_FILE)
    except (StorageFull, OSError) as error:
        if isinstance(error, OSError) and not is_full(error.errno):
            raise
        shutil.rmtree(work, ignore_errors=True)
        size = data.stat().st_size if exists(data) else 0
        raise StorageFull(
            f"{data} is damaged: {inputs.damage}. This node can rebuild it, but needs up to "
            f"{format_size(size + (1 << 20))} for that, and {format_size(bytes_free(str(folder)))} "
            "are free. Free up space, or copy the data directory to a larger disk."
        ) from error
    finally:
        shutil.rmtree(work, ignore_errors=True)
    return report, is_loss


def _rebuild(data: Path, work: Path, inputs: RebuildInputs) -> RebuildOutcome:
    with ExitStack() as stack:
        file = stack.enter_context(closing(LmdbFile(str(data)))) if exists(data) else None
        engine = stack.enter_context(closing(LmdbEngine(work)))
        rebuild = Rebuild(file, engine, inputs.is_alone, inputs.copies)
        rebuild.copy_tables()
        finish_store(rebuild, inputs)
        return rebuild.losses


def finish_store(rebuild: Rebuild, inputs: RebuildInputs) -> None:
    """Complete a rebuild whose tables are copied, so that a node can start from the result."""
    rebuild.complete()
    sole_outcome(rebuild.engine.commit([frees_space(partial(_write_state, rebuild, inputs))]))


def _write_state(rebuild: Rebuild, inputs: RebuildInputs, txn: Transaction) -> None:
    """Write the node's metadata. If any of it is lost, the node rejoins with a new identity."""
    found = dict([*rebuild.stray_meta, *rebuild.meta.items()])
    number = store_format.format_in(found)
    store_format.check_format(number, [])
    # If the format number is lost, assume the newest format of this release.
    store_format.raise_format(txn, max(number or max(store_format.FORMATS), store_format.USUAL))
    for name in rebuild.retaining:
        store_format.mark_retaining(txn, name, True)
    set_aside.update_barrier(txn)
    for row, value in inputs.facts.items():
        write_fact(txn, row, value)
    is_whole = not rebuild.gaps["meta"]
    for row, data in found.items():
        if (is_whole and not row.startswith(DERIVED)) or row.startswith(hints.TARGET_PREFIX):
            txn.put("meta", row, data)
        elif row in HARMLESS and (row in rebuild.meta or row not in inputs.facts):
            with suppress(Corrupt):
                write_fact(txn, row, bytes(META.unseal(row, data)))
    actor_epochs.start_actor_epoch(txn, inputs.actor_epoch)
    layout = read_fact(txn, layout_store.LAYOUT_ROW)
    for barrier in (store_format.PLACEMENT_BARRIER, store_format.EVICTION_BARRIER):
        if barrier in found:
            txn.put("meta", barrier, ROW_FORMAT)
    if layout is not None and not inputs.is_alone:
        write_fact(txn, node_state.REFILL, ROW_FORMAT)
        layout_store.record_lost_votes(txn, LAYOUT.decode(layout).version + 1)


def _swap(data: Path, new: Path, kept: Path) -> None:
    if exists(data):
        try:
            os.link(data, kept)
        except OSError:
            data.rename(kept)  # Some file systems lack hard links.
    sync_directory(str(kept.parent))
    sync_directory(str(data.parent))
    new.replace(data)
    sync_directory(str(data.parent))


def _summary(
    losses: RebuildOutcome, inputs: RebuildInputs, aside: Path, is_kept: bool
) -> tuple[str, bool]:
    """Return the report on a rebuild, and whether data may be permanently lost."""
    report = [
        f"{aside.parent / DATA_FILE} was damaged: {inputs.damage}.",
        f"The node has built a new store, with {format_count(losses.records, 'record')} of files.",
    ]
    bad = []
    if losses.lost:
        bad.append(f"It has lost the only copy of {format_count(losses.lost, 'file')}.")
    if losses.uncertain:
        bad.append(
            f"It has found {format_count(losses.uncertain, 'file')} only in orphaned pages. Such a "
            "file may be outdated, or may have been deleted."
        )
    if losses.lost or losses.uncertain:
        bad.append(f"{aside / LOST_FILES} lists their names.")
    if losses.has_unknown and (inputs.is_alone or inputs.copies == 1):
        bad.append("Other files or their latest changes may be lost, whose names are not known.")
    if losses.has_lost_buckets and inputs.is_alone:
        bad.append(
            "Buckets and access keys may be lost or in an earlier state, so check them. A bucket "
            "that is recreated may regain its files."
        )
    if not inputs.is_alone:
        report.append("It recovers missing files from the other members, if they have a replica.")
    elif not bad:
        report.append("No file is lost.")
    kept = [f"The damaged file is kept in {aside}."] if is_kept else []
    return " ".join([*report, *bad, *kept]), bool(bad)


def _names(losses: RebuildOutcome) -> str:
    lines = [f"lost\t{name}\n" for name in dict.fromkeys(losses.lost_names)]
    lines += [f"uncertain\t{name}\n" for name in dict.fromkeys(losses.uncertain_names)]
    return "".join(lines)
