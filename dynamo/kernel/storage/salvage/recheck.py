"""Rereads the records that a rebuild has lost, because the drive may only have misread them."""

from contextlib import closing, suppress
from pathlib import Path

from dynamo.errors import Corrupt
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.files import drop_cache
from dynamo.kernel.storage.disk.lmdb_file import LmdbFileParser
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE
from dynamo.kernel.storage.facts import read_optional_fact
from dynamo.kernel.storage.records import bodies, chunk_references, record_rows, row_keys, verdicts
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.row_codec import BODY, CORRUPTED_ROWS, RECORD_ROWS, CorruptedRow
from dynamo.kernel.storage.salvage.inspection import read_catalog

REBUILT_FROM = b"rebuilt from"
"""The row of `meta` that names the directory with this store's predecessor."""


def recheck_lost_records(store_dir: Path, txn: Transaction) -> int:
    """Copy intact records into their placeholders, for repair to reinstate. Return their number."""
    if not (folder := read_optional_fact(txn, REBUILT_FROM)):
        return 0
    restored_count = 0
    drop_cache(path := str(store_dir / folder.decode() / DATA_FILE))
    with suppress(OSError), closing(LmdbFileParser(path)) as file:
        # A single meta page may describe the commit before the last one.
        trees = read_catalog(file, file.meta_pages[0], []) if len(file.meta_pages) == 2 else {}
        for record_id in verdicts.list_corrupt(txn):
            stored = record_rows.read_stored(txn, RECORDS, *record_id)
            if stored.corrupt_bytes != b"":
                continue  # This damage came after the rebuild.
            with suppress(Corrupt, KeyError):
                data = file.find_value(trees[RECORDS], row := row_keys.row_key(*record_id))
                record = RECORD_ROWS[RECORDS].decode(row, data)
                for body_row, _ in bodies.list_body_rows(RECORDS, row, record):
                    BODY.unseal(body_row, body := file.find_value(trees[bodies.BODIES], body_row))
                    txn.put(bodies.BODIES, body_row, body)
                placeholder = CorruptedRow(stored.record, data)
                txn.put(RECORDS, row, CORRUPTED_ROWS[RECORDS].encode(row, placeholder))
                chunk_references.restore_references(txn, record)
                restored_count += 1
    return restored_count
