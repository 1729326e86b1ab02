"""No run of `dynamo backup make` makes a backup worthless, and none hides what is missing."""

import errno
import shutil
from pathlib import Path
from random import Random

import pytest

from dynamo.cli.backup.engine import bucket_backup, create
from dynamo.cli.backup.engine.repository import open_to_read, open_to_write
from dynamo.cli.backup.rules import snapshots
from tests.features.backup.conftest import Operator
from tests.support.cluster import API_PORT
from tests.support.random_seeds import repetition
from tests.support.s3 import BUCKET, MIB, WITH_KEYS, S3Cluster
from tests.support.sites import Site

LARGE = Random(1).randbytes(70_000)
DAY_S = 86_400
KINDS = ("versions", "latest", "siblings")


@pytest.fixture(autouse=True)
def _small_pages(monkeypatch):
    monkeypatch.setattr(snapshots, "PAGE_VERSIONS", 8)
    monkeypatch.setattr(snapshots, "INDEX_PAGES", 2)
    monkeypatch.setattr(create, "FEED_VERSIONS", 1)


def fill(site, count=20):
    for number in range(count):
        site.put(f"{number:02}", b"%d" % number)
    site.put("large", LARGE)


def pieces() -> list[Path]:
    """Return the files of all pieces, the largest first."""
    return sorted(Path("dir/pieces").glob("*/*"), key=lambda file: -file.stat().st_size)


def passphrase(is_new: bool) -> str:
    return "open sesame"


def pass_days(operator: Operator, days: float) -> None:
    operator.s3.cluster.wall.jump(days * DAY_S)
    operator.s3.cluster.pass_time(6)


@pytest.mark.long
def test_a_later_run_reads_only_what_has_changed(old, new, monkeypatch):
    monkeypatch.setattr(create, "CHANGES_SHARE", 1.0)
    fill(old.s3)
    old.run("make dir")
    assert "added" not in old.counts("make dir")
    assert old.asked == {"catalog": 2, "changes": 1, "last": 1}
    old.s3.put("07", b"changed")
    old.s3.put("large", LARGE, x_amz_meta_a="b")
    old.run("make dir")
    assert (old.asked["records"], old.asked["content"]) == (2, 0)
    listings = old.asked["listing"]
    assert "added" not in old.counts("make dir --compare")
    assert old.asked["listing"] > listings
    assert not old.asked["records"]
    new.run("restore dir")
    assert new.s3.everything() == old.s3.everything()


@pytest.mark.parametrize(
    ("seed", "kind"),
    [
        (1, "versions"),
        *(pytest.param(n, k, marks=pytest.mark.long) for n in range(2, 4) for k in KINDS),
        *(repetition(n, k) for n in range(4, 6) for k in KINDS),
    ],
)
@pytest.mark.long
def test_full_comparison_finds_nothing_the_feed_missed(seed, kind, monkeypatch):
    monkeypatch.setattr(create, "CHANGES_SHARE", 100.0)
    rng, old = Random(seed), Operator(Site(None, 1, 3))
    site, path = old.s3, f"/v1/buckets/{BUCKET}"
    site.make_bucket() if kind != "siblings" else site.call("PUT", path, status=201)
    if kind == "versions":
        site.keep_versions()
    fill(site, 12)
    old.run("make dir")
    tags = b"<Tagging><TagSet><Tag><Key>k</Key><Value>%d</Value></Tag></TagSet></Tagging>"
    for _ in range(4):
        for _ in range(3):
            key, version_id = rng.choice(site.history())
            file = f"/{BUCKET}/{key}"
            site.ask(
                *rng.choice(
                    [
                        ("PUT", f"/{BUCKET}/{rng.randrange(20):02}", rng.randbytes(3)),
                        ("DELETE", file),
                        ("DELETE", f"{file}?versionId={version_id}"),
                        ("PUT", f"{file}?tagging&versionId={version_id}", tags % rng.randrange(9)),
                    ]
                )
            )
        old.run("make dir")
        assert old.asked["changes"] == 1
        assert "added" not in old.counts("make dir --compare")


@pytest.mark.long
def test_all_files_are_compared_while_a_node_is_down_and_from_time_to_time(monkeypatch):
    monkeypatch.setattr(create, "COMPARE_MS", 3500)
    old = Operator(Site(None, 1, 3))
    old.s3.make_bucket()
    fill(old.s3)
    old.run("make dir")
    old.run("make dir")
    assert not old.asked["listing"]
    old.run("make dir")
    assert old.asked["listing"]
    monkeypatch.setattr(create, "COMPARE_MS", 10**6)
    old.s3.cluster.nodes["n13"].kill()
    old.run("make dir")
    assert old.asked["listing"]
    old.s3.cluster.nodes["n12"].kill()
    assert "list of all buckets needs 2" in old.run("make dir", 75).stderr
    assert len(list(Path("dir/states").iterdir())) == 4


@pytest.mark.long
def test_interrupted_run_leaves_no_snapshot_and_the_next_resumes(old, new, monkeypatch):
    monkeypatch.setattr(bucket_backup, "THREADS", 1)
    fill(old.s3)

    def interrupt(route, body):
        if route == "records" and old.asked[route] == 3:
            raise KeyboardInterrupt

    old.before = interrupt
    old.run("make dir", 1)
    assert "has no snapshot" in new.run("restore dir", 3).stderr
    old.before = lambda route, body: None
    old.run("make dir")
    assert old.asked["records"] == 2
    new.run("restore dir")
    assert new.s3.everything() == old.s3.everything()


@pytest.mark.long
def test_a_download_that_breaks_off_continues_with_its_next_chunk(old, new):
    old.s3.put("large", content := Random(2).randbytes(2 * MIB + 1))
    old.cut = lambda route, body: body[: MIB + 9] if route == "content" else body
    old.run("make dir")
    assert old.asked["content"] == 2
    new.run("restore dir")
    assert new.s3.get("large").body == content


@pytest.mark.long
def test_files_modified_during_a_run_are_saved_with_new_content(old, new):
    old.s3.keep_versions()
    first = old.s3.put("moving", b"first").headers["x-amz-version-id"]
    large = old.s3.put("z", LARGE).headers["x-amz-version-id"]

    def change(route, body):
        if route == "records" and not old.asked[route]:
            old.s3.put("moving", b"second")
            old.s3.ask("DELETE", f"/{BUCKET}/moving?versionId={first}")
        if route == "content" and not old.asked[route]:
            old.s3.put("z", LARGE[1:])
            old.s3.ask("DELETE", f"/{BUCKET}/z?versionId={large}")

    old.before = change
    old.run("make dir")
    new.run("restore dir")
    assert new.s3.contents() == {"moving": b"second", "z": LARGE[1:]}


@pytest.mark.long
def test_a_file_that_the_cluster_cannot_read_keeps_its_earlier_copy(old, new):
    old.s3.put("large", LARGE)
    old.run("make dir")
    old.s3.put("large", LARGE[1:])
    old.s3.put("other")
    node = old.s3.cluster.up[0]
    node.rot(node.owned("large", BUCKET).versions[0].chunks[0])
    said = old.run("make dir", 1).stderr
    assert "box/large: Some of the file's content is not on any" in said
    assert "not complete: 1 file" in said
    assert "not complete" in old.run("ls dir").stdout
    assert "box/large is outdated or missing in the backup" in old.run("check dir", 1).stderr
    assert new.counts("restore dir", 1) == {"restored": 2, "gaps": 1}
    assert new.s3.contents() == {"large": LARGE, "other": b"x"}
    old.s3.put("large", b"mended")
    old.run("make dir")
    old.run("check dir")


@pytest.mark.long
def test_a_bucket_that_cannot_be_listed_blocks_no_other():
    old = Operator(Site(None, 1, 3))
    old.s3.call("PUT", "/v1/buckets/alone", {"n": 1}, status=201)
    old.s3.make_bucket()
    for key in "abcdef":
        old.s3.put(key, bucket="alone")
    old.run("make dir")
    old.s3.put("new")
    old.s3.cluster.nodes["n13"].kill()
    assert old.counts("make dir", 1)["files"] == 7


@pytest.mark.long
def test_different_cluster_is_rejected_without_the_new_cluster_flag(old, new):
    fill(old.s3, 3)
    old.run("make dir")
    assert "backup of another cluster" in new.run("make dir", 1).stderr
    new.run("restore dir")
    assert "added" not in new.counts("make dir --new-cluster")
    new.run("make dir")
    old.run("make dir", 1)


@pytest.mark.long
def test_deleted_files_are_retained_in_full_even_after_a_long_pause(old):
    fill(old.s3, 3)
    old.run("make dir --keep 10d")
    pass_days(old, 100)
    old.s3.call("DELETE", f"/v1/buckets/{BUCKET}?recursive=true", status=204)
    assert "Deleted since the last backup" in old.run("make dir").stderr
    pass_days(old, 9)
    old.ahead_s = 365 * DAY_S
    old.run("make dir")
    old.ahead_s = 0
    advice = old.run(f"restore dir {BUCKET}", 3).stderr.split("'")[-2]
    old.run(f"restore dir {BUCKET} --dry-run", 0, "--as-of", advice)
    pass_days(old, 2)
    with open_to_read(Path("dir"), passphrase):
        assert "a restore is running" in old.run("make dir --yes").stderr
    assert "needs confirmation" in old.run("make dir").stderr
    assert pieces()
    assert "Pruned 1 snapshot" in old.run("make dir --yes").stderr
    assert pieces() == []


@pytest.mark.long
def test_prune_keeps_data_of_later_snapshots_and_stops_at_corruption(old, new):
    fill(old.s3)
    old.run("make dir --keep 1d")
    old.s3.put("03", b"changed")
    old.run("make dir")
    pass_days(old, 2)
    newest, before = max(Path("dir/states").iterdir()), pieces()
    sound = newest.read_bytes()
    newest.write_bytes(sound[:-1])
    assert f"{newest.name} is damaged" in old.run("make dir").stderr
    assert set(pieces()) >= set(before)
    newest.write_bytes(sound)
    assert "Pruned 1 snapshot" in old.run("make dir").stderr
    assert not set(pieces()) >= set(before)
    old.run("check dir")
    new.run("restore dir")
    assert new.s3.everything() == old.s3.everything()


@pytest.mark.parametrize(
    "harm", ["flip", *(pytest.param(h, marks=pytest.mark.long) for h in ("cut", "delete"))]
)
@pytest.mark.long
def test_corrupt_blobs_are_detected_and_repaired_by_the_next_run(old, harm):
    fill(old.s3, 9)
    old.run("make sound")
    shutil.copytree("sound", "dir")
    for file in pieces():
        shutil.rmtree("dir")
        shutil.copytree("sound", "dir")
        data = file.read_bytes()
        file.write_bytes(data[:-1] + (bytes([data[-1] ^ 1]) if harm == "flip" else b""))
        if harm == "delete":
            file.unlink()
        if harm == "flip":  # The others need no check to be mended.
            assert "cannot be fully restored" in old.run("check dir", 1).stderr
        old.run("make dir")
        (first, _) = sorted(Path("dir/states").iterdir())
        first.unlink()
        old.run("prune dir --yes")
        old.run("check dir")


@pytest.mark.long
def test_restore_reports_corrupt_data_and_restores_the_rest(old, new):
    fill(old.s3, 3)
    old.run("make dir")
    pieces()[0].unlink()
    assert "box/large: Its content in the backup is damaged" in new.run("restore dir", 1).stderr
    assert set(new.s3.contents()) == {"00", "01", "02"}


def test_one_copy_of_the_header_is_enough_and_none_is_replaced(old):
    old.run("make dir")
    header = Path("dir/backup.json")
    sound = header.read_text()
    header.write_text(sound.replace('"cost": 4', '"cost": 5'))
    assert "Damaged: backup.json." in old.run("check dir", 1).stderr
    old.run("make dir")
    assert header.read_text() == sound
    for name in ("backup.json", "backup.json.copy"):
        Path("dir", name).write_text(sound.replace('"format": 1', '"format": 3'))
    assert "Install a later release" in old.run("make dir", 1).stderr
    for name in ("backup.json", "backup.json.copy"):
        Path("dir", name).unlink()
    assert "cannot be decrypted without" in old.run("make dir", 1).stderr


@pytest.mark.long
def test_full_disk_aborts_the_run_without_damaging_snapshots(old, monkeypatch):
    old.run("make dir")
    fill(old.s3)

    def full(handle):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr("os.fsync", full)
        assert "Free some space" in old.run("make dir", 1).stderr
    assert not list(Path("dir/tmp").iterdir())
    assert "1 snapshot" in old.run("check dir").stderr


@pytest.mark.long
def test_the_refusal_of_a_passphrase_in_latin_1_says_how_to_read_it(old, monkeypatch):
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "Sesam, öffne dich")
    old.run("make dir")
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "Sesam, \udcf6ffne dich")
    assert "PYTHONUTF8=0" in old.run("ls dir", 4).stderr
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "Gerste, öffne dich")
    assert "PYTHONUTF8" not in old.run("ls dir", 4).stderr


def test_usage_errors_change_nothing(old, monkeypatch):
    old.run("make dir")
    with open_to_write(Path("dir"), passphrase):
        assert "Another `dynamo backup make`" in old.run("make dir", 75).stderr
    assert "Is its disk mounted?" in old.run("make mnt/backup", 3).stderr
    Path("mnt").mkdir()
    Path("fstab").write_text(f"# disks\nUUID=1 {Path('mnt').resolve()} ext4 noauto 0 2\n")
    monkeypatch.setattr("dynamo.cli.backup.engine.repository.FSTAB", Path("fstab"))
    assert "is not mounted" in old.run("make mnt/backup", 3).stderr
    assert "has other files" in old.run("make .", 2).stderr
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "open barley")
    for verb in ("make", "check", "ls", "restore"):
        assert "not the passphrase" in old.run(f"{verb} dir", 4).stderr
    monkeypatch.delenv("DYNAMO_BACKUP_PASSPHRASE")
    assert "needs a passphrase" in old.run("make other", 2).stderr
    assert len(list(Path("dir/states").iterdir())) == 1


def test_only_the_admin_gets_the_secrets():
    s3 = S3Cluster(1, **WITH_KEYS)
    key = s3.make_key("app")
    operator = Operator(s3)
    operator.token = f"{key['id']}.{key['secret']}"
    assert "needs the admin token" in operator.run("make dir", 4).stderr
    assert not Path("dir").exists()

    from_afar = S3Cluster(1, client_ip="10.0.9.9", access="open")
    assert from_afar.ask("GET", "/v1/backup/catalog", port=API_PORT).status == 200
    from_afar.make_bucket()
    from_afar.put("a", x_amz_server_side_encryption="AES256")
    assert from_afar.ask("GET", "/v1/backup/catalog", port=API_PORT).status == 403


def test_an_open_node_gives_no_secrets_to_the_client_of_a_proxy_on_its_machine() -> None:
    store, path = S3Cluster(1), "/v1/backup/catalog"
    store.make_key("app")
    assert store.ask("GET", path, port=API_PORT).status == 200
    proxied = {"X-Forwarded-For": "192.0.2.7"}
    assert store.ask("GET", path, headers=proxied, port=API_PORT).status == 403
