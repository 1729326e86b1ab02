"""The files that a NAS or macOS puts into every folder are neither chunks nor labels."""

from pathlib import Path

from dynamo.kernel.storage.disk.label import (
    LABEL_FOLDER,
    ChunkDirectoryLabel,
    read_label,
    write_label,
)
from dynamo.kernel.storage.disk.quarantine import QUARANTINE, UNCLAIMED, find_quarantined_data
from dynamo.kernel.storage.disk.quarantined_data import QuarantinedData

CHUNK = "ab" * 32


def add_foreign_files(folder: Path, neighbor: str) -> set[Path]:
    (folder / "@eaDir").mkdir(parents=True)
    for name in (".DS_Store", f"._{neighbor}"):
        (folder / name).write_text("x")
    return set(folder.iterdir())


def test_only_chunks_are_reported(tmp_path: Path) -> None:
    for name in (QUARANTINE, UNCLAIMED):
        for node in ("intact", "damaged"):
            add_foreign_files(tmp_path / node / "chunks" / name, CHUNK)
        (tmp_path / "damaged/chunks" / name / CHUNK).write_text("12345")
    assert find_quarantined_data(str(tmp_path / "intact")) == QuarantinedData()
    data = find_quarantined_data(str(tmp_path / "damaged"))
    assert (data.corrupt_bytes, bool(data.unclaimed)) == (5, True)


def test_the_label_stays_readable(tmp_path: Path) -> None:
    foreign_files = add_foreign_files(tmp_path / LABEL_FOLDER, "n1,store,run,1")
    for commit in (1, 2):
        label = ChunkDirectoryLabel("n1", "store", "run", commit)
        write_label(tmp_path, label, b"")
        assert read_label(tmp_path) == label
    assert foreign_files < set((tmp_path / LABEL_FOLDER).iterdir())
