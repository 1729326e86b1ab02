"""A restore destroys nothing without a word, and brings back nothing that was revoked."""

import json

import pytest

from tests.features.backup.conftest import Operator
from tests.support.s3 import ADMIN, BUCKET, WITH_KEYS
from tests.support.sites import Site
from tests.support.varied_store import VariedStore


@pytest.mark.long
def test_restore_recovers_deleted_files_and_overwrites_only_on_request(old):
    for key in ("changed", "deleted", "same"):
        old.s3.put(key, b"saved")
    old.run("make dir")
    for key in ("changed", "newer"):
        old.s3.put(key, b"later")
    old.s3.ask("DELETE", f"/{BUCKET}/deleted")
    expected = {"restored": 1, "same": 1, "differs": 1}
    assert old.counts("restore dir --dry-run", 1) == expected
    assert "deleted" not in old.s3.contents()
    assert old.counts("restore dir", 1) == expected
    after = {"changed": b"later", "deleted": b"saved", "newer": b"later", "same": b"saved"}
    assert old.s3.contents() == after
    assert "This permanently replaces 1 file" in old.run("restore dir --overwrite", 2).stderr
    assert old.s3.contents() == after
    assert old.counts("restore dir --overwrite --yes") == {"restored": 1, "same": 2}
    assert old.s3.contents() == {**after, "changed": b"saved"}


def test_a_write_during_the_restore_stays(old, new):
    old.s3.put("a", b"saved")
    old.run("make dir")
    new.before = lambda route, body: route == "files" and new.s3.put("a", b"meanwhile")
    assert new.counts("restore dir", 1) == {"differs": 1}
    assert new.s3.contents() == {"a": b"meanwhile"}


def test_overwriting_replaces_other_siblings(old):
    old.s3.call("PUT", "/v1/buckets/carts", status=201)
    old.s3.put("a", b"saved", "carts")
    old.run("make dir")
    old.s3.put("a", b"later", "carts")
    old.run("restore dir carts --overwrite --yes")
    assert old.send("GET", "/v1/buckets/carts/objects/a", b"", {}).body == b"saved"


@pytest.mark.long
def test_a_deleted_version_comes_back_under_its_id_and_a_lock_holds(old):
    store = VariedStore(old.send, ADMIN)
    store.do("", "PUT", "/locked", b"", {"x-amz-bucket-object-lock-enabled": "true"})
    first = old.s3.put("a", b"first", "locked").headers["x-amz-version-id"]
    old.s3.put("a", b"second", "locked")
    history = old.s3.history("locked")
    old.run("make dir")
    store.do("", "DELETE", f"/locked/a?versionId={first}")
    store.configure("/locked/a", "legal-hold", "ON", "")
    assert old.counts("restore dir --overwrite --yes", 1) == {"restored": 1, "locked": 1}
    assert old.s3.history("locked") == history
    assert store.do("", "GET", "/locked/a?legal-hold").text("Status") == "ON"


@pytest.mark.long
def test_null_version_is_restored_as_older_than_newer_versions(old, new):
    old.s3.put("a", b"oldest")
    old.s3.keep_versions()
    old.s3.put("a", b"current")
    VariedStore(old.send, ADMIN).configure(f"/{BUCKET}", "versioning", "Suspended", "")
    history = old.s3.history()
    for _ in range(2):
        old.run("make dir")
        old.s3.call("GET", f"/v1/buckets/{BUCKET}/changes")  # Its tombstones stay for the reader.
        for key, version_id in history:
            assert old.s3.ask("DELETE", f"/{BUCKET}/{key}?versionId={version_id}").status == 204
        assert old.counts("restore dir") == {"restored": 2}
        assert (old.s3.contents(), old.s3.history()) == ({"a": b"current"}, history)
        assert old.counts("restore dir") == {"same": 2}
    new.run("restore dir")
    assert new.s3.history() == history


@pytest.mark.long
def test_another_bucket_of_the_name_stays_unless_it_is_empty(old, new):
    old.s3.put("docs/a", b"saved")
    old.s3.put("other")
    old.run("make dir")
    new.s3.make_bucket()
    new.s3.put("theirs")
    assert "another bucket of this name" in new.run("restore dir --overwrite --yes", 1).stderr
    new.run(f"restore dir {BUCKET}/docs/ --as beside")
    assert new.s3.history("beside") == [("docs/a", "null")]
    new.run(f"restore dir {BUCKET}/nothing --as beside", 3)
    assert new.s3.contents() == {"theirs": b"x"}
    new.s3.ask("DELETE", f"/{BUCKET}/theirs")
    assert "empty buckets and their permissions" in new.run("restore dir", 2).stderr
    new.run("restore dir --yes")
    assert new.s3.contents() == old.s3.contents()


@pytest.mark.long
def test_rules_are_restored_last_and_partial_restore_is_not_backed_up(old, new):
    VariedStore(old.send, ADMIN).configure(f"/{BUCKET}", "lifecycle", "tmp/", "")
    old.s3.put("a")
    old.run("make dir")

    def interrupt(route, body):
        if route == "files":
            raise KeyboardInterrupt

    new.before = interrupt
    new.run("restore dir", 1)
    assert new.s3.ask("GET", f"/{BUCKET}?lifecycle").status == 404
    assert "restore is unfinished" in new.run("make other", 1).stderr
    new.before = lambda route, body: None
    new.run("restore dir")
    assert new.s3.ask("GET", f"/{BUCKET}?lifecycle").status == 200
    new.s3.ask("DELETE", f"/{BUCKET}?lifecycle")
    assert "These differ: lifecycle" in new.run("restore dir").stderr
    assert new.s3.ask("GET", f"/{BUCKET}?lifecycle").status == 404


@pytest.mark.long
def test_permissions_follow_their_bucket_and_a_revoked_key_stays_revoked():
    old = Operator(Site(None, 1, 1, **WITH_KEYS))
    store = VariedStore(old.send, ADMIN)
    for name in ("owner", "reader", "leaked", "former"):
        wanted = {"name": name, "create_buckets": True}
        key = json.loads(store.do("admin", "POST", "/v1/keys", wanted).body)
        store.ids[name], store.tokens[name] = key["id"], f"{key['id']}.{key['secret']}"
    path = f"/v1/buckets/{BUCKET}"
    for readers in (["former"], ["reader", "leaked"]):
        store.ask("owner", "DELETE", f"{path}?recursive=true")
        store.do("owner", "PUT", path)
        store.do("owner", "PUT", f"{path}/objects/a", b"saved")
        for name in readers:
            store.do("admin", "PUT", f"{path}/keys/{store.ids[name]}", {"right": "read"})
    old.run("make dir")

    def list_readers() -> list[str]:
        return [n for n in store.ids if store.ask(n, "GET", f"{path}/objects/a").status == 200]

    store.do("owner", "DELETE", f"{path}?recursive=true")
    store.do("admin", "DELETE", f"/v1/keys/{store.ids['leaked']}")
    assert f"key {store.ids['leaked']} is not restored" in old.run("restore dir").stderr
    assert list_readers() == ["owner", "reader"]
    new = Operator(Site(old.s3, 2, 1, **WITH_KEYS))
    new.run("restore dir")
    store.send = new.send
    assert list_readers() == ["owner", "reader", "leaked"]
