"""Sends each operation through `/v1` or S3 at random, and compares both APIs with one model."""

import attrs
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

APIS = st.sampled_from([0, 1])
NAMES = ("a", "d/b")
KEYS = st.sampled_from(NAMES)
BODIES = st.builds(
    lambda byte, size: bytes([byte]) * size, st.integers(0, 255), st.sampled_from([4, 5, 66_000])
)
INDEXES = st.integers(0, 20)


@attrs.define(eq=False)
class ModelVersion:
    key: str
    id: str
    body: bytes | None
    """None for a delete marker."""
    tag: str | None = None
    is_held: bool = False
    is_retained: bool = False


class Files(RuleBasedStateMachine):
    def __init__(self, store, kind):
        super().__init__()
        bucket = store.add_bucket(kind, encryption=kind == "latest")
        self.apis = bucket, bucket.s3
        self.is_versioned = kind == "locked"
        self.versions = []
        """Newest first."""
        self.uploads = []

    def current(self, key):
        version = next((version for version in self.versions if version.key == key), None)
        return version if version and version.body else None

    def list_contents(self):
        return [version for version in self.versions if version.body]

    def record(self, api, answer, key, body, tag=None):
        assert answer.status == 200, answer
        if self.is_versioned:
            version_id = self.apis[api].version_id(answer)
        else:
            version_id = "null"
            self.record_deletion(key)
        self.versions.insert(0, ModelVersion(key, version_id, body, tag))

    def record_deletion(self, key):
        if self.is_versioned:
            marker_id = next(entry[1] for entry in self.apis[1].versions() if entry[0] == key)
            self.versions.insert(0, ModelVersion(key, marker_id, None))
        else:
            self.versions = [version for version in self.versions if version.key != key]

    @initialize(api=APIS, body=BODIES)
    def fill(self, api, body):
        self.put(api, "a", body, "put")
        self.begin_upload(api, "d/b", body)

    @rule(api=APIS, key=KEYS, body=BODIES, method=st.sampled_from(["put", "stream"]))
    def put(self, api, key, body, method):
        self.record(api, getattr(self.apis[api], method)(key, body), key, body)

    @rule(api=APIS, key=KEYS)
    def delete(self, api, key):
        assert self.apis[api].delete(key).status == 204
        self.record_deletion(key)

    @rule(api=APIS, key=KEYS, body=BODIES)
    def begin_upload(self, api, key, body):
        self.uploads.append((key, *self.apis[api].send_parts(key, body), body))

    @precondition(lambda self: self.uploads)
    @rule(part_api=APIS, api=APIS, aborts=st.booleans())
    def end_upload(self, part_api, api, aborts):
        key, upload, etags, body = self.uploads.pop(0)
        sender = self.apis[part_api]
        etags.append(sender.part_etag(sender.put_part(key, upload, 2, b"!")))
        if aborts:
            assert self.apis[api].abort(key, upload).status == 204
        else:
            self.record(api, self.apis[api].complete(key, upload, etags), key, body + b"!")

    @rule(api=APIS, keys=st.permutations(NAMES), method=st.sampled_from(["copy", "move"]))
    def transfer(self, api, keys, method):
        source = self.current(keys[0])
        answer = getattr(self.apis[api], method)(*keys)
        if source is None:
            assert answer.status == 404
            return
        self.record(api, answer, keys[1], source.body, source.tag)
        if method == "move":
            self.record_deletion(source.key)

    @precondition(list_contents)
    @rule(api=APIS, index=INDEXES, key=KEYS)
    def copy_version(self, api, index, key):
        source = pick(self.list_contents(), index)
        self.record(
            api, self.apis[api].copy(source.key, key, source.id), key, source.body, source.tag
        )

    @rule(api=APIS, key=KEYS, tag=st.sampled_from("xy"))
    def set_tag(self, api, key, tag):
        version = self.current(key)
        assert self.apis[api].set_tag(key, tag).status in ((200, 204) if version else (404,))
        if version:
            version.tag = tag

    @precondition(lambda self: self.is_versioned and self.list_contents())
    @rule(api=APIS, index=INDEXES, is_held=st.booleans(), retains=st.booleans())
    def lock(self, api, index, is_held, retains):
        version = pick(self.list_contents(), index)
        assert self.apis[api].hold(version.key, version.id, is_held).status == 200
        version.is_held = is_held
        if retains:
            assert self.apis[api].retain(version.key, version.id).status == 200
            version.is_retained = True

    @precondition(lambda self: self.versions)
    @rule(api=APIS, index=INDEXES, bypass=st.sampled_from(["false", "true"]))
    def delete_version(self, api, index, bypass):
        version = pick(self.versions, index)
        is_locked = version.is_held or (version.is_retained and bypass == "false")
        answer = self.apis[api].delete_version(version.key, version.id, bypass)
        assert answer.status == (403 if is_locked else 204)
        if not is_locked:
            self.versions.remove(version)

    @invariant()
    def both_apis_show_the_model(self):
        versions = sorted(self.versions, key=lambda version: version.key)
        for api in self.apis:
            assert api.versions() == [(each.key, each.id, not each.body) for each in versions]
            for key in NAMES:
                answer = api.get(key)
                version = self.current(key)
                assert answer.status == (200 if version else 404)
                if version:
                    assert (answer.body, api.tag(key)) == (version.body, version.tag)
                    assert not self.is_versioned or api.version_id(answer) == version.id

    def teardown(self):
        for api in self.apis:
            assert api.upload_ids() == {upload[1] for upload in self.uploads}
            for version in self.list_contents():
                assert api.get(version.key, version.id).body == version.body
                if self.is_versioned:
                    assert api.locks(version.key, version.id) == (
                        version.is_held,
                        version.is_retained,
                    )


def pick(versions, index):
    return versions[index % len(versions)]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["siblings", "latest", "locked"])
def test_both_apis_follow_one_model(store, kind):
    runs = settings(max_examples=max(settings().max_examples // 4, 8), stateful_step_count=15)
    run_state_machine_as_test(lambda: Files(store, kind), settings=runs)
