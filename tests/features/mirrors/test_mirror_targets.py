"""Mirrors to stores with the habits of MinIO, Garage or SeaweedFS."""

import re
from urllib.parse import quote

import msgspec
import pytest

from dynamo.features.mirrors import replicator, s3_operations
from dynamo.features.mirrors.receive_from_cluster import make_handshake
from dynamo.features.mirrors.s3_client.errors import StoreRefused
from dynamo.features.mirrors.s3_client.remote_bucket import RemoteBucketClient
from tests.support.sites import make_sites, settle


@pytest.fixture
def sites(monkeypatch):
    """Two clusters, of which the first takes the second for a store of another kind."""
    monkeypatch.setattr(replicator, "RESOURCE", "unknown")
    return make_sites(1, 1)


@pytest.fixture
def habit(monkeypatch):
    """Return a decorator for a function that stands in for `RemoteBucketClient.request`."""
    ask = RemoteBucketClient.request

    def use(changed):
        def asking(target, method, key="", query={}, **more):  # noqa: B006
            return changed(ask.__get__(target), method, key, query, more)

        monkeypatch.setattr(RemoteBucketClient, "request", asking)

    return use


def refused(site):
    site.cluster.pass_time(30)
    (state,) = site.deliveries()
    return sorted(state["refused_keys"]), state["last_error"]


@pytest.mark.parametrize("odd", ["/a/b", "a//b", "a\\b"])
@pytest.mark.long
def test_a_name_that_the_store_would_change_harms_no_other_copy(sites, habit, odd):
    here, there = sites

    @habit
    def clean_names(ask, method, key, query, more):
        return ask(method, re.sub(r"[/\\]+", "/", key).lstrip("/"), query, **more)

    here.put("a/b", b"plain")
    here.mirror_to(there)
    settle(here)
    here.put(odd, b"odd")
    assert refused(here) == (
        [odd],
        "The target would store the file as 'a/b', which could overwrite another file.",
    )
    here.ask("DELETE", f"/box/{quote(odd)}")
    settle(here)
    assert there.get("a/b").body == b"plain"
    assert there.ask("GET", "/box?uploads").texts("Upload/Key") == []


@pytest.mark.parametrize("odd", ["./a", "a" * 256], ids=["dot", "long"])
@pytest.mark.long
def test_a_name_that_the_store_rejects_is_forgotten_with_its_file(sites, habit, odd):
    here, there = sites

    @habit
    async def refuse_name(ask, method, key, query, more):
        if key != odd:
            return await ask(method, key, query, **more)
        answer = (await ask("GET", "missing", accept=(404,)))._replace(status=400)
        if 400 in more.get("accept", ()):
            return answer
        raise StoreRefused(answer)

    here.put(odd)
    here.mirror_to(there)
    assert "rejects this name" in refused(here)[1]
    here.ask("DELETE", f"/box/{odd}")
    settle(here)


@pytest.mark.long
def test_odd_names_arrive_in_a_store_that_keeps_them(sites):
    here, there = sites
    for key in ("/a", "a//b", "a\\b", "./a", "a" * 256, "folder/"):
        here.put(key)
    here.mirror_to(there)
    settle(here)
    assert there.history() == here.history()


@pytest.mark.long
def test_an_encrypted_file_is_not_sent_to_a_store_that_would_not_encrypt_it(sites, habit):
    here, there = sites

    @habit
    def ignore_encryption(ask, method, key, query, more):
        headers = {k: v for k, v in more.pop("headers", {}).items() if b"encryption" not in k}
        return ask(method, key, query, headers=headers, **more)

    here.put("secret", x_amz_server_side_encryption="AES256")
    here.mirror_to(there)
    keys, why = refused(here)
    assert (keys, "would not encrypt" in why) == (["secret"], True)
    assert there.history() == []


@pytest.mark.parametrize(
    ("key", "listed"), [("a/b", b"<Key>z</Key>"), ("a\x01", "<Key>a\ufffd</Key>".encode())]
)
@pytest.mark.long
def test_versions_that_the_store_lists_wrongly_are_added_once(sites, habit, key, listed):
    here, there = sites

    @habit
    async def list_wrongly(ask, method, name, query, more):
        answer = await ask(method, name, query, **more)
        return answer._replace(body=re.sub(rb"<Key>.*?</Key>", listed, answer.body))

    here.keep_versions()
    for body in (b"1", b"2"):
        here.put(key, body)
    here.mirror_to(there)
    settle(here)
    assert len(there.ask("GET", "/box?versions&encoding-type=url").texts("Version/Key")) == 2
    assert there.get(key).body == b"2"


@pytest.mark.long
def test_folder_object_is_mirrored_to_a_provider_with_implicit_folders(sites, habit):
    here, there = sites

    @habit
    def answer_for_folders(ask, method, key, query, more):
        is_about_folder = method == "HEAD" or any(b"match" in n for n in more.get("headers", ()))
        return ask(method, "dir/file" if key == "dir/" and is_about_folder else key, query, **more)

    here.put("dir/file", b"")
    mirror = here.mirror_to(there)
    settle(here)
    here.put("dir/", b"")
    settle(here)
    assert there.history() == here.history()
    here.ask("DELETE", "/box/dir/")
    settle(here)
    assert there.history() == [("dir/file", "null")]
    assert here.verify(mirror) == {}


def test_a_cluster_whose_handshake_lacks_its_time_is_reported_and_not_changed(monkeypatch):
    def greet_without_time(*arguments, **options):
        fields = msgspec.structs.asdict(make_handshake(*arguments, **options))
        return {name: value for name, value in fields.items() if name != "now_ms"}

    here, there = make_sites(1, 1)
    here.put("old", b"old")
    here.mirror_to(there, deletes=True)
    settle(here)
    with monkeypatch.context() as patch:
        patch.setattr(s3_operations, "make_handshake", greet_without_time)
        here.restart()
        here.cluster.pass_time(10)
        here.ask("DELETE", "/box/old")
        here.put("new", b"new")
        assert "upgrade it" in refused(here)[1]
        assert there.contents() == {"old": b"old"}
    settle(here)
    assert there.contents() == {"new": b"new"}
