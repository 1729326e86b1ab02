"""Pruning deletes no history by accident, and a full disk has a way out."""

import errno
import json
import os
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from dynamo.cli.backup.engine import repository
from tests.features.backup.test_create import LARGE, pass_days, pieces
from tests.support.s3 import BUCKET


def snapshots() -> list[Path]:
    return sorted(Path("dir/states").iterdir())


def run_daily(operator, days: int, options: str = "") -> None:
    for _ in range(days):
        operator.run(f"make dir {options}")
        pass_days(operator, 1)


def limit_disk(monkeypatch, capacity: int) -> None:
    write = repository.replace_file

    def write_if_it_fits(path, data, **options):
        if sum(file.stat().st_size for file in pieces()) + len(data) > capacity:
            raise OSError(errno.ENOSPC, "No space left on device")
        write(path, data, **options)

    monkeypatch.setattr(repository, "replace_file", write_if_it_fits)


def test_an_unconfirmed_shorter_retention_is_neither_applied_nor_remembered(old):
    run_daily(old, 3)
    assert "retention was 30 days" in old.run("make dir --keep 6min").stderr
    assert "warnings" not in old.counts("make dir")
    assert len(snapshots()) == 5
    result = old.counts("make dir --keep 6min --yes")
    assert result["pruned"] == 2
    assert "deletes 2 of 6 snapshots" in result["warnings"][0]
    assert old.counts("ls dir")["snapshots"][-1]["keep_s"] == 360


@pytest.mark.parametrize("options", ["--keep 90m", "--keep 6m --yes"])
def test_an_ambiguous_retention_saves_the_snapshot_and_prunes_nothing(old, options):
    run_daily(old, 4, "--keep 2d")
    before = snapshots()
    result = old.counts(f"make dir {options}")
    assert "minutes or months" in result["warnings"][0]
    assert snapshots()[:-1] == before
    assert old.counts("ls dir")["snapshots"][-1]["keep_s"] == 2 * 86400
    assert old.counts("make dir")["pruned"]


def test_backups_continue_after_a_clock_jump_but_pruning_waits(old):
    run_daily(old, 3)
    pass_days(old, 400)
    for _ in range(2):
        assert "clock has jumped" in old.run("make dir").stderr
    assert old.s3.call("GET", "/v1/cluster")["last_backup"]["pruning_blocked"]
    assert old.counts("make dir --yes")["pruned"] == 2
    assert not old.s3.call("GET", "/v1/cluster")["last_backup"]["pruning_blocked"]


def test_a_snapshot_from_the_future_expires_nothing(old):
    run_daily(old, 3)
    pass_days(old, 400)
    old.run("make dir")
    old.ahead_s = -400 * 86_400
    assert "dated in the future" in old.run("make dir --yes").stderr
    assert len(snapshots()) == 5


@pytest.mark.parametrize("method", ["DELETE", "PUT"])
def test_the_last_copy_of_an_emptied_or_overwritten_cluster_is_kept(old, method):
    old.s3.put("a", LARGE)
    run_daily(old, 1, "--keep 1d")
    old.s3.ask(method, f"/{BUCKET}/a", LARGE[::-1] if method == "PUT" else b"")
    run_daily(old, 3)
    assert "may be the last copy" in old.run("make dir").stderr
    assert len(snapshots()) == 5


def test_a_failed_or_incomplete_run_prunes_and_records_nothing(old, monkeypatch):
    run_daily(old, 3)
    before = snapshots()
    old.s3.put("large", LARGE)
    with monkeypatch.context() as patch:
        limit_disk(patch, 5000)
        old.run("make dir --keep 1s --yes", 1)
    node = old.s3.cluster.up[0]
    node.rot(node.owned("large", BUCKET).versions[0].chunks[0])
    old.run("make dir --keep 1s --yes", 1)
    assert snapshots()[:-1] == before
    assert old.s3.call("GET", "/v1/cluster")["last_backup"]["age_s"] > 86_400
    assert old.counts("ls dir")["snapshots"][-1]["keep_s"] == 30 * 86_400
    old.run("prune dir --keep 1s --yes")
    assert snapshots()[:-1] == before[-1:]


@pytest.mark.parametrize("next_size", [10, 90_000])
def test_the_leftovers_of_a_failed_run_are_collected(old, monkeypatch, next_size):
    old.s3.put("kept", LARGE)
    old.run("make dir")
    limit_disk(monkeypatch, 250_000)
    for key in "abc":
        old.s3.put(key, Random(key).randbytes(70_000))
    assert "dynamo backup prune dir" in old.run("make dir", 1).stderr
    for key in "abc":
        old.s3.ask("DELETE", f"/{BUCKET}/{key}")
    old.s3.put("next", bytes(next_size))
    assert old.counts("make dir")["freed"] >= 140_000
    assert old.counts("check dir")["snapshots"] == 2


@pytest.mark.parametrize("count", [1, 2], ids=["one", "all"])
def test_blobs_of_missing_snapshots_are_kept_until_they_are_abandoned(old, count):
    for day in range(2):
        old.s3.put("dump", LARGE[day:])
        run_daily(old, 1)
    old.s3.put("dump", b"new")
    before = set(pieces())
    for snapshot in snapshots()[:count]:
        snapshot.unlink()
    Path("dir/dirty").touch()  # As after a failed run.
    assert "`dynamo backup prune dir`" in old.run("make dir").stderr
    old.run("make dir --keep 1s --yes", 1)
    assert f"lacks {count} snapshot" in old.run("prune dir", 2).stderr
    assert before <= set(pieces())
    old.run("prune dir --yes")
    assert before - set(pieces())
    assert "warnings" not in old.counts("make dir")
    old.run("check dir")


@pytest.mark.parametrize("lost", [0, 1], ids=["older", "newest"])
def test_check_fails_while_a_snapshot_is_missing(old, lost):
    run_daily(old, 2)
    snapshot = snapshots()[lost]
    moved = snapshot.rename("moved")
    checked = old.run("check dir --json", 1)
    result = json.loads(checked.stdout)
    assert (result["ok"], result["damaged"]) == (False, [f"states/{snapshot.name}"])
    assert "`dynamo backup prune dir`" in checked.stderr
    for command in ("ls dir", "restore dir"):
        assert "lacks 1 snapshot" in old.run(command).stderr
    moved.rename(snapshot)
    old.run("check dir")
    for snapshot in snapshots():
        snapshot.unlink()
    assert "lacks 2 snapshots" in old.run("check dir", 3).stderr


def test_as_of_finds_a_snapshot_that_was_misdated_after_a_clock_jump(old):
    old.s3.put("a", b"stale")
    run_daily(old, 1)
    with repository.open_to_write(Path("dir"), lambda _: "open sesame") as folder:
        first = folder.read_newest()
        ahead_ms = first.time_ms + 400 * 86_400_000
        ahead = replace(first, time_ms=ahead_ms, catalog=replace(first.catalog, now_ms=ahead_ms))
        folder.write_snapshot(ahead, is_finished=True)
    old.s3.put("a", b"latest")
    run_daily(old, 1)
    assert "in the future" in old.run(f"restore dir {BUCKET} --as copy --as-of 1h").stderr
    assert old.s3.ask("GET", "/copy/a").body == b"latest"


def test_prune_frees_a_full_disk_after_confirmation(old, monkeypatch):
    for day in range(3):
        old.s3.put("dump", LARGE[day:])
        run_daily(old, 1)
    limit_disk(monkeypatch, 0)
    assert "--yes" in old.run("prune dir --keep 1h", 2).stderr
    assert "deletes 2 of 3" in old.run("prune dir --keep 1h --dry-run --yes").stderr
    assert "Pruned 2 snapshots" in old.run("prune dir --keep 1h --yes").stderr
    old.run("check dir")


@pytest.mark.parametrize("which", [0, 1], ids=["content", "page"])
def test_prune_deletes_nothing_if_the_remaining_snapshot_is_damaged(old, which):
    run_daily(old, 1)
    old.s3.put("large", LARGE)
    run_daily(old, 1)
    pieces()[which].unlink()
    assert "is damaged" in old.run("prune dir --keep 1h --yes", 1).stderr
    assert (len(snapshots()), len(pieces())) == (2, 2)


def test_the_next_run_finishes_an_interrupted_prune(old, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    for day in range(2):
        old.s3.put("dump", LARGE[day:])
        run_daily(old, 1)
    with monkeypatch.context() as patch:
        patch.setattr(repository.BackupRepository, "delete_blob", interrupt)
        old.run("prune dir --keep 1h --yes", 1)
    old.run("check dir")
    assert old.counts("make dir")["freed"] > len(LARGE)


def test_the_files_of_a_nas_are_left_alone(old):
    Path("dir/@eaDir").mkdir(parents=True)
    old.s3.put("a")
    run_daily(old, 2)
    foreign = [Path(parent, "@eaDir") for parent, _, _ in os.walk("dir")]
    foreign += [file.with_name(file.name[:-1] + "~") for file in pieces()]
    for each in foreign:
        each.mkdir(exist_ok=True)
    assert old.counts("make dir --keep 1h --yes")["pruned"] == 1
    old.run("check dir")
    assert all(each.exists() for each in foreign)
