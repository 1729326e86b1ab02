"""What `make`, `check` and the cluster report about a backup has been checked."""

import json
import re
import shutil
from pathlib import Path

import pytest

from dynamo.api.cluster import BackupAgeJson
from dynamo.cli.backup.arguments import read_passphrase
from dynamo.cli.backup.rules.cipher import SCRYPT_COST
from dynamo.cli.backup.status_line import describe_last_backup
from dynamo.client.failure import Failure
from tests.features.backup.conftest import Operator
from tests.features.backup.test_create import LARGE, pass_days, pieces
from tests.support.cluster import API_PORT
from tests.support.replies import build
from tests.support.s3 import BUCKET, S3Cluster


@pytest.mark.long
def test_other_nodes_know_the_age_of_the_last_backup_after_a_restart():
    s3 = S3Cluster(3)
    operator = Operator(s3)
    operator.run("make dir")
    for node in s3.cluster.up:
        node.kill()
    for name in list(s3.cluster.nodes):
        s3.cluster.start(name, "n1")
    s3.cluster.until(s3.cluster.whole, "all nodes are up")
    pass_days(operator, 3)
    for name in ("n2", "n3"):  # The backup was made through n1.
        last = json.loads(s3.ask("GET", "/v1/cluster", port=API_PORT, at=name).body)["last_backup"]
        assert describe_last_backup(build(BackupAgeJson, last)) == "Last backup: 3 days ago."
        page = s3.ask("GET", "/metrics", port=API_PORT, at=name).body.decode()
        (age,) = re.findall(r"^dynamo_backup_age_seconds (.+)", page, re.MULTILINE)
        assert float(age) == pytest.approx(3 * 86_400, abs=60)


@pytest.mark.long
def test_a_restored_cluster_has_no_backup_of_its_own(old, new):
    old.run("make dir")
    old.run("make dir")
    new.run("restore dir")
    assert "none" in describe_last_backup(new.s3.call("GET", "/v1/cluster")["last_backup"])


@pytest.mark.parametrize("is_recreated", [False, True])
@pytest.mark.long
def test_new_files_do_not_hide_a_loss(old, is_recreated):
    old.s3.put("m")
    old.run("make dir")
    old.s3.ask("DELETE", f"/{BUCKET}/m")
    if is_recreated:
        old.s3.call("DELETE", f"/v1/buckets/{BUCKET}?recursive=true", status=204)
        old.s3.make_bucket()
    for key in "abz":
        old.s3.put(key)
    (warning,) = old.counts("make dir --yes")["warnings"]
    assert ("the bucket box" if is_recreated else "1 of 1 file in box") in warning
    old.s3.ask("DELETE", f"/{BUCKET}/b")
    assert "warnings" not in old.counts("make dir")


def test_a_backup_inside_a_data_directory_gets_a_warning(old):
    Path("n1/chunks/label").mkdir(parents=True)
    assert "data directory" in old.counts("make n1/backup")["warnings"][0]


def test_a_blob_that_disappears_during_the_run_fails_it(old):
    old.s3.put("large", LARGE)
    old.before = lambda route, _: route == "catalog" and old.asked[route] and pieces()[0].unlink()
    assert "box/large" in old.run("make dir", 1).stderr
    assert not old.asked["last"]


@pytest.mark.long
def test_older_snapshot_is_not_mistaken_for_the_newest(old):
    old.run("make dir")
    old.s3.put("a")
    old.run("make dir")
    first, second = sorted(Path("dir/states").iterdir())
    shutil.copy(first, second)
    assert old.counts("check dir", 1)["damaged"] == [f"states/{second.name}"]
    assert [each["damaged"] for each in old.counts("ls dir")["snapshots"]] == [False, True]
    assert "damaged" in old.run("ls dir").stdout


@pytest.mark.parametrize("weak", ["a", "password", "ab" * 20])
def test_a_weak_passphrase_is_rejected_only_at_the_prompt_for_a_new_backup(old, monkeypatch, weak):
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", weak)
    assert "passphrase is weak" in old.run("make dir").stderr
    old.run("check dir")
    monkeypatch.delenv("DYNAMO_BACKUP_PASSPHRASE")
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.prompt", lambda *_, **__: weak)
    assert read_passphrase(is_new=False) == weak
    with pytest.raises(Failure, match="too weak"):
        read_passphrase(is_new=True)


def test_the_scrypt_cost_meets_owasp_and_release_0_4_can_read_it():
    assert 17 <= SCRYPT_COST <= 20
