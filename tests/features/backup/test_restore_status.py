"""A restore succeeds only if clients can read the files. Otherwise its advice works."""

import shlex
from pathlib import Path
from random import Random

import pytest

from tests.features.backup.test_create import pass_days
from tests.support.s3 import BUCKET

EXPIRED = (
    b"<LifecycleConfiguration><Rule><ID>r</ID><Filter/><Status>Enabled</Status><Expiration>"
    b"<Date>2020-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>"
)


def advised_time(result):
    return result.stderr.partition("--as-of '")[2].partition("'")[0]


@pytest.mark.long
def test_files_behind_delete_markers_and_newer_versions_are_a_failure(old):
    old.s3.keep_versions()
    for key in ("deleted", "replaced", "same"):
        old.s3.put(key, b"saved")
    old.run("make dir")
    old.s3.cluster.pass_time(1)
    old.s3.ask("DELETE", f"/{BUCKET}/deleted")
    old.s3.put("replaced", b"garbage")
    assert old.counts("restore dir --dry-run", 1) == {"same": 3, "hidden": 2}
    old.run(f"restore dir {BUCKET}/same")
    said = old.run(f"restore dir {BUCKET} --overwrite --yes --json", 1).stderr
    assert "deleted: A newer delete marker hides it" in said
    *_, path, _, time = shlex.split(said.partition("run: ")[2].splitlines()[0])
    old.s3.call("POST", f"/v1/buckets/{path}restore", {"prefix": "", "as_of": time})
    assert old.counts("restore dir") == {"same": 3}
    assert list(old.s3.contents().values()) == [b"saved"] * 3


@pytest.mark.parametrize("has_versions", [False, True])
@pytest.mark.long
def test_a_snapshot_from_after_the_loss_names_the_one_before(old, new, has_versions):
    if has_versions:
        old.s3.keep_versions()
    old.s3.put("docs/a", b"saved")
    old.run("make dir")
    old.s3.ask("DELETE", f"/{BUCKET}/docs/a")
    old.run("make dir")
    old.run("make dir")
    (time,) = {advised_time(old.run(f"restore dir {p}", 3)) for p in ("", BUCKET, f"{BUCKET}/docs")}
    new.run("restore dir", 0, "--as-of", time)
    assert new.s3.contents() == {"docs/a": b"saved"}


@pytest.mark.parametrize("has_versions", [False, True])
@pytest.mark.long
def test_a_snapshot_from_after_a_partial_loss_names_the_one_before(old, has_versions):
    if has_versions:
        old.s3.keep_versions()
    for key in ("kept", "lost"):
        old.s3.put(key)
    old.run("make dir")
    old.s3.ask("DELETE", f"/{BUCKET}/lost")
    old.s3.put("newer")
    old.run("make dir")
    time = advised_time(old.run(f"restore dir {BUCKET}"))
    old.run(f"restore dir {BUCKET} --as copy", 0, "--as-of", time)
    assert [key for key, _ in old.s3.history("copy")] == ["kept", "lost"]


def test_each_corrupt_blob_points_to_a_snapshot_with_the_file(old):
    old.s3.put("a", b"first")
    old.run("make dir")
    before = set(Path("dir/pieces").glob("*/*"))
    old.s3.put("a", Random(1).randbytes(100))
    old.run("make dir")
    old.s3.ask("DELETE", f"/{BUCKET}/a")
    times = set()
    for piece in set(Path("dir/pieces").glob("*/*")) - before:
        piece.rename("aside")
        times.add(advised_time(old.run("restore dir", 1)))
        Path("aside").rename(piece)
    (time,) = times
    old.run("restore dir", 0, "--as-of", time)
    assert old.s3.contents() == {"a": b"first"}


def test_files_that_a_lifecycle_rule_will_delete_again_are_a_failure(old):
    old.s3.put("a")
    old.run("make dir")
    assert old.s3.ask("PUT", f"/{BUCKET}?lifecycle", EXPIRED).status == 200
    assert old.counts(f"restore dir {BUCKET}", 1)["expired"] == 1
    assert old.counts(f"restore dir {BUCKET} --as copy") == {"restored": 1}


def test_an_ambiguous_time_is_read_as_minutes_with_a_warning(old):
    old.run("make dir")
    pass_days(old, 1)
    assert "minutes or months" in old.run("restore dir --overwrite", 0, "--as-of", "6m ago").stderr
