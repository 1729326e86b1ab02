"""A backup brings back all that clients can see, into a cluster with another secret."""

import json
import shutil
from pathlib import Path
from random import Random

import pytest

from dynamo.cli.backup.rules import snapshots
from tests.features.backup.conftest import Operator
from tests.support.receiver import URL, Receiver, notification, rule
from tests.support.s3 import ADMIN, BUCKET, MIB, customer_key
from tests.support.sites import Site, settle
from tests.support.varied_store import VariedStore


def with_keys(secret: str, token: str = ADMIN) -> dict[str, object]:
    return {"access": "keys", "cluster": {"admin_token": token, "secret": secret * 32}}


@pytest.mark.slow
def test_a_new_cluster_gives_each_old_key_the_same_responses(monkeypatch):
    monkeypatch.setattr(snapshots, "PAGE_VERSIONS", 8)
    monkeypatch.setattr(snapshots, "INDEX_PAGES", 2)
    old = Operator(Site(None, 1, 2, **with_keys("Old+1")))
    store = VariedStore(old.send, ADMIN)
    store.fill()
    before = store.answers()
    old.run("make dir")
    old.run("check dir")
    stored = b"".join(file.read_bytes() for file in Path("dir").rglob("*") if file.is_file())
    secrets = [token.partition(".")[2] for token in store.tokens.values() if "." in token]
    assert not [t for t in ("before versioning", "history", *secrets) if t.encode() in stored]

    new = Operator(Site(old.s3, 2, 1, **with_keys("New+2", "another token of operators")))
    new.token, store.send = "another token of operators", new.send
    counts = new.counts("restore dir")
    assert store.answers() == before
    assert {answer[0] for answer in before.values() if type(answer) is tuple} >= {
        200,
        206,
        400,
        403,
    }
    assert store.ask("admin", "GET", "/v1/keys").status == 403
    assert new.counts("restore dir") == {"same": counts["restored"]}
    assert new.asked["files"] == 0

    kept = store.do("main", "GET", "/locked/kept").headers["x-amz-version-id"]
    assert store.ask("main", "DELETE", f"/locked/kept?versionId={kept}").status == 403
    etag = store.do("main", "GET", "/history/if").headers["etag"]
    store.do("main", "PUT", "/history/if", b"second", {"If-Match": etag})
    assert store.do("main", "GET", "/history/if").body == b"second"


def test_a_backup_of_format_1_opens(new):
    shutil.unpack_archive(Path(__file__).with_name("format-1.tar.gz"))
    new.run("check dir")
    assert new.counts("restore dir --yes") == {"restored": 6, "keys": 1}
    assert [key for key, _ in new.s3.history()] == ["a", "a", "customer", "gone", "gone", "parts"]
    assert new.s3.get("a").body == b"second"
    assert new.s3.ask("GET", f"/{BUCKET}/a?tagging").texts("TagSet/Tag/Value") == ["v"]
    assert new.s3.get("customer", **customer_key(1)).body == b"secret"
    assert new.s3.ask("GET", f"/{BUCKET}/parts?partNumber=1").body == b"one part"


def test_a_bucket_without_an_owner_stays_with_the_old_first_key():
    old = Operator(Site(None, 1, 1, **with_keys("Old+1")))
    store = VariedStore(old.send, ADMIN)
    old.s3.cluster.pass_time(5)
    (first,) = json.loads(store.do("admin", "GET", "/v1/keys").body)["keys"]
    store.do("admin", "PUT", "/v1/buckets/orphan")
    old.run("make dir")
    new = Operator(Site(old.s3, 2, 1, **with_keys("New+2")))
    new.s3.cluster.pass_time(5)
    new.run("restore dir")
    node = new.s3.cluster.up[0]
    assert node.coordinator.buckets.table.get("orphan").properties.owner == first["id"]


def test_a_key_that_the_cluster_makes_during_the_run_is_saved(old, new):
    def encrypt(route, body):
        if route == "listing":
            old.s3.put("a", b"secret", x_amz_server_side_encryption="AES256")

    old.before = encrypt
    old.run("make dir")
    new.run("restore dir")
    assert new.s3.get("a").body == b"secret"


def test_coded_file_is_saved_with_a_dead_holder_and_restored_as_replicas(new):
    old, content = Operator(Site(None, 1, 3)), Random(1).randbytes(2 * MIB + 5)
    old.s3.make_bucket()
    old.s3.put("large", content)
    wanted = {"code": "2+1", "after_s": 0, "force": True}
    old.s3.call("PUT", f"/v1/buckets/{BUCKET}/code", wanted)
    cluster = old.s3.cluster
    cluster.until(
        lambda: all(n.owned("large", BUCKET).versions[0].coded for n in cluster.up), "coded"
    )
    cluster.nodes["n13"].kill()
    old.run("make dir")
    new.run("restore dir")
    assert new.s3.get("large").body == content
    assert not new.s3.cluster.up[0].owned("large", BUCKET).versions[0].coded
    assert new.s3.call("GET", f"/v1/buckets/{BUCKET}/code")["code"] == "2+1"


def test_large_file_resumes_at_the_missing_segment(old, new, monkeypatch):
    monkeypatch.setattr("dynamo.features.record_transfer.rules.protocol.SEGMENT_BYTES", MIB)
    content = Random(1).randbytes(2 * MIB + 5)
    upload = old.s3.begin("large", x_amz_server_side_encryption="AES256")
    assert upload.complete({1: upload.put(1, content)}).status == 200
    old.s3.put("even", content[:MIB])
    old.run("make dir")

    def interrupt(route, body):
        if route == "segments" and new.asked[route] == 2:
            raise KeyboardInterrupt

    new.before = interrupt
    new.run("restore dir", 1)
    new.before = lambda route, body: None
    assert new.counts("restore dir") == {"restored": 1, "same": 1}
    assert new.asked["segments"] == 1
    assert new.s3.contents() == {"even": content[:MIB], "large": content}
    assert new.s3.ask("GET", f"/{BUCKET}?uploads").texts("Upload/Key") == []


@pytest.mark.parametrize("is_passive", [False, pytest.param(True, marks=pytest.mark.long)])
def test_webhooks_and_mirrors_start_after_the_files_are_restored(is_passive):
    old = Operator(Site())
    far, receiver = Site(old.s3, 3), Receiver(old.s3.cluster.network)
    old.s3.make_bucket()
    old.s3.call(
        "DELETE", f"/v1/buckets/{BUCKET}?recursive=true", status=204
    )  # The next one has another id.
    old.s3.make_bucket()
    old.s3.put("saved")
    VariedStore(old.send, ADMIN).do(
        "", "PUT", "/v1/webhooks/hook", {"url": URL, "only_for": BUCKET}
    )
    assert old.s3.ask("PUT", f"/{BUCKET}?notification", notification(rule())).status == 200
    old.s3.mirror_to(far)
    old.run("make dir")
    old.s3.put("only in the mirror")
    settle(old.s3)
    old.s3.cluster.up[0].kill()
    receiver.posted.clear()

    new = Operator(Site(far, 2))
    said = new.run(f"restore dir {'--passive' if is_passive else '--active'}").stderr
    assert f"webhooks and mirrors {'are left out' if is_passive else 'are now active'}" in said
    new.s3.put("later")
    new.s3.cluster.pass_time(10)
    told = [record["s3"]["object"]["key"] for each in receiver.posted for record in each.records]
    assert told == ([] if is_passive else ["later"])
    assert set(far.contents()) == {"saved", "only in the mirror", *told}
