"""The zip format and the names in it, checked by Python's own reader."""

import io
import ntpath
import random
import zipfile
import zlib
from pathlib import Path

import pytest

from dynamo.features.zips.rules.paths import ZipPathMapper, safe_name
from dynamo.features.zips.rules.records import ZipEntry, end_of_directory

WALL_S = 1_700_000_000
PARTS = (
    *("", ".", "..", ".. ", "...", "a", "b", "a.txt", "C:", "c:x", "..\\..", "\\", "_", "__"),
    *("NUL", "con.txt", ".\3.", "\n", "\u202e", "ä" * 200, "ä" * 201, safe_name("..")),
)


def make_zip(files: dict[str, bytes], start: int = 0) -> bytes:
    """Return a zip file from the byte `start` on."""
    data, directory = bytearray(), bytearray()
    for path, content in files.items():
        entry = ZipEntry(path, len(content), WALL_S, start + len(data))
        data += (
            entry.header()
            + (entry.frame_stored_blocks(content) if content else b"")
            + entry.trailer()
        )
        directory += entry.directory_record()
    return bytes(data + directory + end_of_directory(len(files), start + len(data), len(directory)))


def test_files_and_directories_round_trip() -> None:
    files = {
        "ü/": b"",
        "ü/empty": b"",
        "a": random.Random(1).randbytes(140_000),
        "b": b"PK\5\6" * 99,
    }
    with zipfile.ZipFile(io.BytesIO(make_zip(files))) as opened:
        assert {name: opened.read(name) for name in opened.namelist()} == files
        assert {each.date_time for each in opened.infolist()} == {(2023, 11, 14, 22, 13, 20)}
        assert {each.extract_version for each in opened.infolist()} == {20}


def test_truncated_zip_is_invalid_even_with_a_nested_zip() -> None:
    whole = make_zip({"letter.docx": make_zip({"inner": b"text"}), "z": b"last"})
    assert [n for n in range(len(whole) + 1) if zipfile.is_zipfile(io.BytesIO(whole[:n]))] == [
        len(whole)
    ]


def test_file_offsets_may_exceed_4_gib(tmp_path: Path) -> None:
    with (tmp_path / "sparse.zip").open("w+b") as file:
        file.seek(2**32 - 20)
        file.write(make_zip({"before": b"one", "behind": b"two"}, start=2**32 - 20))
        with zipfile.ZipFile(file) as opened:
            assert [opened.read(name) for name in ("before", "behind")] == [b"one", b"two"]


def test_a_file_may_have_more_than_4_gib() -> None:
    entry = ZipEntry("large", 5 << 30, WALL_S, 0)
    data, record = entry.header() + entry.trailer(), entry.directory_record()
    whole = data + record + end_of_directory(1, len(data), len(record))
    assert zipfile.ZipFile(io.BytesIO(whole)).getinfo("large").file_size == 5 << 30


def test_a_zip64_entry_just_below_4_gib_is_padded_beyond_it() -> None:
    piece, pieces = bytes(1_000_000), 4290
    packed = ZipEntry("large", len(piece) * pieces, WALL_S, 0).frame_stored_blocks(piece)
    assert abs(len(packed) - 2**32 // pieces) < 5
    assert zlib.decompressobj(-15).decompress(packed) == piece


def test_end_record_supports_more_than_65535_entries() -> None:
    end = end_of_directory(70_000, 0, 100)
    assert end.startswith(b"PK\6\6")
    assert int.from_bytes(end[32:40], "little") == 70_000


@pytest.mark.parametrize("name", ["a.txt", ".profile", "10:00 100%?.log", "console", "ä" * 127])
def test_a_plain_name_stays(name: str) -> None:
    assert safe_name(name) == name


@pytest.mark.parametrize("seed", range(10))
def test_paths_are_unique_and_stay_inside_the_directory(seed: int) -> None:
    dice, paths = random.Random(seed), ZipPathMapper()
    keys = sorted({"/".join(dice.choices(PARTS, k=dice.randint(1, 3))) for _ in range(300)})
    made = [paths.path_of(key, is_empty=dice.random() < 0.5) for key in keys]
    assert len(set(made)) == len(keys)
    for path in made:
        assert path.endswith("/") or not path or not any(p.startswith(f"{path}/") for p in made)
        for part in path.removesuffix("/").split("/") if path else ():
            assert part.strip(". ")
            assert part.isprintable()
            assert len(part.encode()) <= 255
            assert ntpath.join("in", part) == f"in\\{part}"
            assert "\\" not in part
            assert part.partition(".")[0].lower() not in ("nul", "con")
