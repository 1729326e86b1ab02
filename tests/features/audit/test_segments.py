"""The files of the audit log, and the pages that are made of the findings of several members."""

import random
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from dynamo.api.audit import AuditEntry
from dynamo.features.audit.rules import NUMBER_MAX, AuditQuery, SortKey, merge_entries
from dynamo.features.audit.segments import AuditSegmentStore
from dynamo.runtime.folder import DiskFolder, MemoryFolder
from dynamo.text.setting_changes import SettingChange

LIMIT = 400_000


def entry(number: int, kind: Any = "delete", file: str = "b/f", key: str = "K") -> AuditEntry:
    fields: dict[str, Any] = {"address": "", "action": "", "outcome": "done", "status": 200}
    return AuditEntry(number=number, kind=kind, file=file, target=file, key=key, **fields)


def numbers(log: AuditSegmentStore, limit: int = 10_000, **query: Any) -> list[int]:
    return [each.number for each in log.search(AuditQuery(**query), limit)]


def test_search_matches_a_full_scan(tmp_path: Path) -> None:
    """The clock is put back now and then, and the process starts again."""
    rng, folder = random.Random(1), DiskFolder(tmp_path / "audit")
    files = ("b/", "b/f", "b/f2", 'b/d/"\n', "b/d/é", "b2/f")
    every = rng.sample(range(1, 10_000), 900)
    written = []
    for at in range(0, len(every), 300):
        part = [
            entry(number, rng.choice(("delete", "change")), rng.choice(files), rng.choice("KL"))
            for number in sorted(every[at : at + 150]) + sorted(every[at + 150 : at + 300])
        ]
        log = AuditSegmentStore(folder, 2 * LIMIT)
        log.append(part)
        written += part
    for _ in range(15):
        least, most = sorted(rng.sample(range(10_000), 2))
        file, key, limit = (
            rng.choice(("", "b/d/", *files)),
            rng.choice(("", "K")),
            rng.randint(1, 99),
        )
        query = AuditQuery(file, key, least=least, most=most)
        wanted = sorted((each.number for each in written if query.matches(each)), reverse=True)
        assert [each.number for each in log.search(query, limit)] == wanted[:limit]


def test_the_latest_entries_are_found_without_reading_old_segments_again(monkeypatch) -> None:
    log = AuditSegmentStore(MemoryFolder(), LIMIT)
    log.append(map(entry, range(1, 1300)))
    assert numbers(log, 1) == [1299]
    log.append([entry(1300)])
    names = set()
    read = MemoryFolder.read
    monkeypatch.setattr(
        MemoryFolder, "read", lambda *arguments: names.add(arguments[1]) or read(*arguments)
    )
    assert numbers(log, 1) == [1300]
    assert len(names) == 1 < len(log.folder.sizes())


def test_file_is_found_by_key_prefix_and_bucket_deletion() -> None:
    log = AuditSegmentStore(MemoryFolder(), LIMIT)
    files = ("b/d/f", "b/d/f2", "b/d2/f", "b2/d/f", "b/")
    log.append(
        [*(entry(n, file=file) for n, file in enumerate(files, 1)), entry(6, "change", "b/")]
    )
    assert numbers(log, file="b/d/f") == [5, 1]
    assert numbers(log, file="b/d/") == [5, 2, 1]
    assert numbers(log, file="b/") == [6, 5, 3, 2, 1]


def retention(mode: str, year: int) -> dict[str, str]:
    return {"mode": mode, "until": f"{year}-01-01T00:00:00.000Z"}


@pytest.mark.parametrize(
    ("old", "new", "is_kept"),
    [
        (True, False, True),
        (retention("GOVERNANCE", 2031), None, True),
        (retention("GOVERNANCE", 2031), retention("GOVERNANCE", 2030), True),
        (retention("GOVERNANCE", 2031), retention("COMPLIANCE", 2031), True),
        (retention("GOVERNANCE", 2030), retention("GOVERNANCE", 2031), False),
        (None, retention("COMPLIANCE", 2031), False),
        (False, True, False),
    ],
)
def test_reads_do_not_evict_the_release_of_a_lock(old: Any, new: Any, is_kept: bool) -> None:
    log = AuditSegmentStore(MemoryFolder(), LIMIT)
    changes = (SettingChange("lock", old, new),)
    log.append([replace(entry(1, "change"), action="PutObjectRetention", changes=changes)])
    log.append(entry(number, "request") for number in range(2, 1000))
    assert numbers(log, kinds=("change",)) == [1] * is_kept


def test_log_size_is_bounded_and_floods_evict_only_their_own_category() -> None:
    folder = MemoryFolder()
    log = AuditSegmentStore(folder, LIMIT)
    log.append([entry(1)])
    log.append(entry(number, "refusal") for number in range(2, 2000))
    assert (numbers(log, kinds=("delete",)), list(log.first_retained_numbers())) == (
        [1],
        ["refusal"],
    )
    log.append(entry(number) for number in range(2000, 6000))
    assert LIMIT / 3 < sum(folder.sizes().values()) <= LIMIT * 0.6
    assert numbers(log, kinds=("delete",)) == list(
        range(5999, log.first_retained_numbers()["delete"] - 1, -1)
    )


def test_the_first_process_finds_the_entries_of_all_and_they_share_the_space() -> None:
    folder = MemoryFolder()
    first, second = (AuditSegmentStore(folder, LIMIT, name, 2) for name in ("n1", "n1/2"))
    first.append([entry(1), entry(2)])
    second.append([entry(1), entry(3)])
    assert numbers(second) == [3, 1]
    seen, before = list[SortKey](), (NUMBER_MAX, "")
    while before and len(seen) < 5:
        found = {log.member: log.search(AuditQuery(most=before[0]), 2) for log in (first, second)}
        page, before = merge_entries(found, 2, before, 1)  # type: ignore[assignment]
        seen += [(each.number, each.node) for each in page]
    assert seen == [(3, "n1/2"), (2, "n1"), (1, "n1/2"), (1, "n1")]
    for number in range(4, 2500):
        (first, second)[number % 2].append([entry(number)])
    assert LIMIT / 4 < sum(folder.sizes().values()) <= LIMIT * 0.5


def test_busy_process_evicts_no_newer_entry_of_a_quiet_one() -> None:
    folder = MemoryFolder()
    busy, quiet = (AuditSegmentStore(folder, LIMIT, name, 2) for name in ("n1", "n1/2"))
    for number in range(1, 4000):
        (busy if number % 100 else quiet).append([entry(number)])
    beginning = busy.first_retained_numbers()["delete"]
    kept = [number for number in numbers(busy) if number >= beginning]
    assert kept == list(range(3999, beginning - 1, -1))
    assert len(kept) > 100


def test_the_log_stops_growing_on_a_full_disk() -> None:
    folder = MemoryFolder(free=0)
    log = AuditSegmentStore(folder, 100 * 1000**2)
    log.append(entry(number, file="b/" + "f" * 5000) for number in range(1, 700))
    assert sum(folder.sizes().values()) <= 4 * 1000**2
    assert numbers(log, 1) == [699]


def test_damaged_lines_and_other_files_are_skipped() -> None:
    folder = MemoryFolder({"notes.txt": b"x"})
    AuditSegmentStore(folder, LIMIT).append([entry(1), entry(2)])
    folder.append("delete-0000000000000001.log", b'\0\xff\n[]\n{"time":"20')
    log = AuditSegmentStore(folder, LIMIT)
    log.append([entry(3)])
    assert numbers(log) == [3, 2, 1]


def test_the_pages_have_each_entry_of_each_member_once() -> None:
    rng = random.Random(2)
    for _ in range(100):
        logs = {name: sorted(rng.sample(range(1, 30), rng.randint(0, 20)))[::-1] for name in "abc"}
        asked, limit, seen = rng.randint(2, 6), rng.randint(1, 9), list[SortKey]()
        before: SortKey | None = (NUMBER_MAX, "")
        while before is not None:
            found = {
                m: [entry(n) for n in log if n <= before[0]][:asked] for m, log in logs.items()
            }
            page, before = merge_entries(found, asked, before, limit)
            assert len(page) <= limit
            seen += [(each.number, each.node) for each in page]
        assert seen == sorted(((n, m) for m, log in logs.items() for n in log), reverse=True)
