"""The old and new values in audit entries."""

import json

import msgspec
import pytest

from dynamo.api.audit import AuditEntry
from dynamo.features.audit.rules import AuditQuery
from dynamo.features.audit.segments import AuditSegmentStore
from dynamo.features.audit.values import CHANGES_BYTES_MAX, shorten_changes
from dynamo.runtime.folder import MemoryFolder
from dynamo.text.setting_changes import SettingChange
from tests.support.s3 import request_of
from tests.support.s3_commands import CommandedS3Cluster

DENY = {"Statement": [{"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::docs/a/*"}]}


@pytest.fixture(scope="module")
def store() -> CommandedS3Cluster:
    return CommandedS3Cluster()


def list_changes(store: CommandedS3Cluster, query: str) -> list[tuple]:
    entries = store.read(f"/v1/audit?only=changes&{query}")["entries"][::-1]
    return [tuple(change.values()) for entry in entries for change in entry.get("changes", ())]


def test_large_document_keeps_the_rules_that_differ() -> None:
    rules = [{"ID": f"rule-{number}"} for number in range(1000)]
    change = SettingChange("lifecycle", {"Rules": rules}, {"Rules": [*rules, {"ID": "all"}]})
    assert shorten_changes([change])[0].new == {"Rules": [{"ID": "all"}, "(1000 unchanged)"]}


@pytest.mark.parametrize(
    "value", ['"' * 9000, "é" * 9000, 10**30], ids=["quotes", "text", "number"]
)
def test_values_are_bounded_and_fit_a_peer_message(value: object) -> None:
    small_change = SettingChange("n", 3, 1)
    changes = shorten_changes([*[SettingChange("policy", [value], value)] * 9, small_change])
    assert changes[-1] == small_change
    assert len(msgspec.json.encode(changes)) < 1.1 * CHANGES_BYTES_MAX
    assert msgspec.msgpack.encode(changes)


def test_renewed_locks_do_not_evict_changes_of_settings() -> None:
    segments = AuditSegmentStore(MemoryFolder(), 200_000)
    fields = {"key": "k", "address": "", "target": "", "outcome": "done", "status": 200}
    actions = ["PutBucketPolicy", *["PutObjectRetention"] * 500]
    segments.append(
        AuditEntry(**fields, kind="change", action=action, number=number)
        for number, action in enumerate(actions, 1)
    )
    entries = segments.search(AuditQuery(kinds=("change",)), 1000)
    assert len(entries) < len(actions)
    assert (entries[0].number, entries[-1].number) == (len(actions), 1)


@pytest.mark.long
def test_life_of_a_key_is_recorded_without_its_secrets(store: CommandedS3Cluster) -> None:
    store.succeed("bucket make docs")
    store.make_key("app", id="app", secret="first-hidden-text")
    store.succeed("key allow app --read docs/customer-1 --raw-prefix")
    assert "Warning" not in store.succeed("key allow app --write docs/in/").stderr
    store.succeed("key policy app -", json.dumps(DENY))
    assert "loses all or part of the Deny" in store.succeed("key policy app --remove").stderr
    store.rest("POST", "/v1/keys/app/rotate", {"secret": "second-hidden-text"})
    store.rest("DELETE", "/v1/buckets/docs/keys/app?right=read")
    store.rest("DELETE", "/v1/keys/app")
    key = {
        "name": "app",
        "expires": None,
        "create_buckets": True,
        "observe": False,
        "disabled": False,
        "policy": None,
    }
    assert list_changes(store, "limit=8") == [
        ("key app", None, key),
        ("key app grant", None, ["read docs/customer-1"]),
        ("key app grant", None, ["write docs/in/"]),
        ("key app policy", None, DENY),
        ("key app policy", DENY, None),
        ("key app secret", "(hidden)", "(replaced)"),
        ("key app grant", ["read docs/customer-1"], None),
        ("key app", key, None),
        ("key app grant", ["write docs/in/"], None),
    ]
    assert "hidden-text" not in json.dumps(store.read("/v1/audit"))
    assert '  key app grant: none -> ["write docs/in/"]\n' in store.succeed("audit --values").stdout


@pytest.mark.long
def test_concurrent_changes_each_record_the_value_that_they_replaced(store) -> None:
    key = store.make_key("owner")
    token = f"{key['id']}.{key['secret']}"
    store.s3("PUT", "/raced", token=token)
    body = b"<Tagging><TagSet><Tag><Key>n</Key><Value>%d</Value></Tag></TagSet></Tagging>"
    headers = {"Authorization": f"Bearer {token}"}
    store.send_together(*(request_of("PUT", "/raced?tagging", body % n, headers) for n in range(4)))
    _, old_values, new_values = zip(*list_changes(store, "file=raced&limit=4"), strict=True)
    assert old_values == (None, *new_values[:3])


@pytest.mark.long
@pytest.mark.parametrize("text", ["\ud800", "é\r\nX: 1", "x" * 9000], ids=["half", "lines", "long"])
def test_text_of_a_policy_cannot_prevent_its_entry(store: CommandedS3Cluster, text: str) -> None:
    store.s3("PUT", "/odd")
    statement = {"Sid": text, "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    policy = json.dumps({"Statement": [statement | {"Resource": f"arn:aws:s3:::odd/{text}"}]})
    answer = store.s3("PUT", "/odd?policy", policy.encode())
    assert answer.status == 204
    assert "x" not in answer.headers
    assert len(answer.headers["x-dynamo-warning"]) < 1024
    assert list_changes(store, "file=odd&limit=1")[0][0] == "policy"


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "field", "path", "credentials"),
    [
        ("webhook", "address", "/hidden-text", {"token": "hidden-text"}),
        ("remote", "url", "", {"key_id": "mirror"}),
    ],
)
def test_redirected_target_is_recorded_without_its_secrets(store, kind, field, path, credentials):
    urls = ["https://a.test", "https://b.test"]
    for url in urls:
        body = {"url": url + path, "secret": "hidden-text", **credentials}
        assert store.rest("PUT", f"/v1/{kind}s/out", body).status == 200
    store.rest("DELETE", f"/v1/{kind}s/out")
    _, old_values, new_values = zip(*list_changes(store, "limit=3"), strict=True)
    assert [value and value[field] for value in new_values] == [*urls, None]
    assert old_values == (None, *new_values[:2])
    assert "hidden-text" not in json.dumps(store.read("/v1/audit"))
