"""Shrinks the product's batches, pages and journals, so that a few files cross every boundary."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from random import Random
from types import ModuleType
from unittest.mock import patch

from dynamo.features.s3.multipart import assembly

JOURNAL = "kernel.storage.records.purge_journal:JOURNAL_BYTES_MAX"

CONSTANTS = (
    "kernel:BATCH",
    "kernel:BATCH_KEYS",
    "kernel:CHUNKS_AT_ONCE",
    "kernel:CONFIRMED_AT_ONCE",
    "kernel:DELETE_BATCH_CHUNKS",
    "kernel:DELETE_BATCH_ROWS",
    "kernel:FETCH_KEYS",
    "kernel:FLUSH_ROWS",
    "kernel:KEYS_AT_ONCE",
    "kernel:MERGE_BATCH",
    "kernel:PAGE_BUCKETS_MAX",
    "kernel:PAGE_CHUNKS",
    "kernel:PAGE_FILE_BYTES",
    "kernel:PAGE_ROWS",
    "kernel:PAGE_ROW_BYTES",
    "kernel:PULL_KEYS_MAX",
    "kernel:PURGE_BATCH_BYTES",
    "kernel:REBUILD_ROWS",
    "kernel:RECORDS_MAX",
    "kernel:ROWS_AT_ONCE",
    "kernel:ROWS_MAX",
    "kernel:ROWS_PER_STEP",
    "kernel:STEP_KEYS",
    "kernel:VERIFY_BATCH",
    "kernel.replica.tree_responder:KEYS_MAX",
    "kernel.storage.records.purge_journal:PAGE_BYTES",
    "kernel.storage.records.chunk_pins:RETAINED_MAX",
    "kernel.storage.records.chunk_pins:UPLOAD_PINS_MAX",
    "features:FETCH_KEYS",
    "features.erasure_coding:BATCH",
    "features.erasure_coding:BATCH_CHUNKS_MAX",
    "features.erasure_coding:PAGE_ROWS",
    "features.erasure_coding:REPAIRS_PER_STEP",
    "features.lifecycle:STEP_RECORDS",
)
"""Each names a package or module, and a constant in any of its modules."""

LARGE_FILE_CONSTANTS = (
    "kernel:CHUNKS_PER_JOB",
    "kernel:HUGE_FILE_CHUNKS",
    "kernel:LISTED_CHUNKS_MAX",
)
"""The numbers of chunks above which a file takes other paths, such as a lease on its version."""


def draw_sizes(rng: Random) -> dict[str, int]:
    sizes = {constant: rng.choice((1, 2, 2, 3)) for constant in CONSTANTS if rng.random() < 0.5}
    if rng.random() < 0.5:
        sizes[JOURNAL] = rng.choice((1, 300))
    return sizes


def draw_large_file_sizes(seed: int) -> dict[str, int]:
    rng = Random(f"{seed}:large files")
    return {constant: rng.choice((1, 2)) for constant in LARGE_FILE_CONSTANTS if rng.random() < 0.5}


def list_modules(constant: str) -> list[ModuleType]:
    """Return the loaded modules that define or import a constant."""
    package, _, name = constant.partition(":")
    return [
        module
        for module_name, module in sorted(sys.modules.items())
        if f"{module_name}.".startswith(f"dynamo.{package}.") and name in vars(module)
    ]


@contextmanager
def using_sizes(sizes: Mapping[str, int]) -> Iterator[None]:
    """Replace constants while the context is active. Parts of uploads may have any size."""
    with ExitStack() as patches:
        patches.enter_context(patch.object(assembly, "PART_BYTES_MIN", 1))
        for constant, size in sizes.items():
            for module in list_modules(constant):
                patches.enter_context(patch.object(module, constant.partition(":")[2], size))
        yield
