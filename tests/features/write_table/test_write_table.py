"""Every way to write (`ways.py`) against every feature that carries or replaces files.

Each test is a column. A failure lists keys, which are named after their rows.
"""

from collections import Counter
from datetime import datetime

import pytest

from dynamo.errors import NotReady
from dynamo.features.migration.rules.state import MigrationState, SourceIdentity
from dynamo.features.mirrors import replicator
from dynamo.features.s3.multipart import stored_parts
from dynamo.kernel.model.formats.migration import MIGRATION_RUN, MIGRATION_STATE
from dynamo.kernel.wire.peer_messages import Merge
from tests.features.backup.conftest import Operator
from tests.features.file_operations.store import KINDS, Rest, decode
from tests.features.write_table.stage import EARLIER, KeyedSite, Rows, require_success
from tests.features.write_table.ways import REPLACE
from tests.support.cluster import API_PORT
from tests.support.keyed_store import APP, request
from tests.support.receiver import URL, Receiver, notification, rule
from tests.support.sites import settle

pytestmark = pytest.mark.long

DAY_S = 10
CHUNK_BYTES = 1000
MAIN_KINDS = ("siblings", "latest", "versioned")
S3_KINDS = ("latest", "versioned", "suspended")


@pytest.mark.parametrize("kind", KINDS)
def test_a_backup_carries_the_file_and_an_older_one_does_not_replace_it(backup_folder, kind):
    site = KeyedSite()
    operator = Operator(site)
    rows = Rows(site, kind)
    earlier = rows.write_earlier()
    snapshot = operator.counts(f"make {backup_folder}")["time"]
    rows.erase(earlier)
    rows.write()
    operator.run(f"make {backup_folder}")

    new_site = KeyedSite(site)
    Operator(new_site).run(f"restore {backup_folder} {rows.bucket.name} --yes")
    assert rows.find_wrong_files(new_site) == set()

    operator.run(f"restore {backup_folder} {rows.bucket.name} --yes --as-of {snapshot}", status=1)
    assert rows.find_wrong_files(site) == set()


@pytest.mark.parametrize("kind", KINDS)
def test_an_unfinished_migration_refuses_the_write(kind):
    site = KeyedSite()
    rows = Rows(site, kind)
    before = [rows.bucket.get(file.key).headers.get("etag") for file in rows.files]
    coordinator = site.cluster.up[0].coordinator
    state = MigrationState(SourceIdentity("http://minio.test"), 0)
    mark = {MIGRATION_RUN: "0" * 16, MIGRATION_STATE: state.encode()}
    site.cluster.run(coordinator.change_documents(rows.bucket.name, lambda _: mark))
    answers = zip(rows.files, rows.try_writes(), strict=True)
    assert {file.key for file, answer in answers if b"migration" not in answer.body} == set()
    assert [rows.bucket.get(file.key).headers.get("etag") for file in rows.files] == before


def list_differences(site, mirror):
    page = decode(site.admin(f"POST {mirror}/verify", {}))
    assert page["next"] is None
    return {difference["key"] for difference in page["differences"]}


@pytest.mark.parametrize("target_kind", ["cluster", "s3"])
@pytest.mark.parametrize(
    ("kind", "deletes"),
    [
        ("siblings", True),
        ("latest", True),  # Without versions, "markers" means the same.
        ("latest", False),
        ("versioned", True),
        ("versioned", "markers"),
        ("versioned", False),
        ("suspended", False),
    ],
)
def test_a_mirror_that_had_an_erased_version_serves_the_file_or_fails_verify(
    monkeypatch, target_kind, kind, deletes
):
    if target_kind == "s3":
        monkeypatch.setattr(replicator, "RESOURCE", "unknown")
    site = KeyedSite()
    target = KeyedSite(site)
    rows = Rows(site, kind)
    earlier = rows.write_earlier()
    mirror = site.add_mirror(rows.bucket.name, target, deletes)
    settle(site)
    copies = Rest(target, rows.bucket.name)
    assert copies.get(rows.files[0].key).body == EARLIER
    rows.erase(earlier)
    rows.write()
    settle(site)
    # A cluster keeps the ids, so a version that it has not erased hides a conditional write.
    keeps_erased_id = target_kind == "cluster" and rows.has_versions and deletes is not True
    hidden_keys = rows.list_conditional_keys() if keeps_erased_id else set()
    assert rows.find_wrong_files(target) == hidden_keys
    assert list_differences(site, mirror) == hidden_keys
    for source in rows.list_removed_sources():
        assert copies.get(source).status == (404 if deletes else 200), source


@pytest.mark.parametrize("kind", S3_KINDS)
def test_a_two_way_mirror_prefers_the_file_to_an_earlier_write_at_the_other_site(kind):
    site = KeyedSite()
    other_site = KeyedSite(site)
    rows = Rows(site, kind)
    site.add_mirror(rows.bucket.name, other_site)
    other_site.add_mirror(rows.bucket.name, site)
    settle(site, other_site)
    here, there = site.cluster.up[0].machine.ip, other_site.cluster.up[0].machine.ip
    links = [site.cluster.network.path(here, there), site.cluster.network.path(there, here)]
    for link in links:
        link.cut = True
    for file in rows.files:
        require_success(Rest(other_site, rows.bucket.name, APP).put(file.key, EARLIER))
    answers = rows.write()
    for link in links:
        link.cut = False
    settle(site, other_site)
    # A conditional write precedes the version that it has not seen, but is kept.
    hidden_keys = rows.list_conditional_keys() if rows.has_versions else set()
    assert rows.find_wrong_files(site) == rows.find_wrong_files(other_site) == hidden_keys
    copies = Rest(other_site, rows.bucket.name)
    for file, answer in zip(rows.files, answers, strict=True):
        if file.key in hidden_keys:
            version = answer.headers.get("x-amz-version-id") or copies.version_id(answer)
            assert copies.get(file.key, version).body == file.content, file.key


def write_to_one_replica(site, bucket, keys):
    """Send uploads that fail, because their node is cut off after it has stored them."""
    node = site.names[-1]

    def refuse_records(message):
        return NotReady("The link is breaking.") if isinstance(message, Merge) else None

    with pytest.MonkeyPatch.context() as patches:
        for peer in site.names:
            patches.setattr(site.cluster.link(node, peer), "refuse", refuse_records)
        uploads = [request(APP, f"PUT /v1/buckets/{bucket}/objects/{key}", EARLIER) for key in keys]
        answers = [site.begin_sending(upload, at=node, port=API_PORT) for upload in uploads]
        site.cluster.until(lambda: all(answers), "the uploads fail")
    assert {answer.status for (answer,) in answers} == {503}
    site.cluster.apart(node)
    site.cluster.until(lambda: not site.cluster.up[0].view.is_healthy(node), "the node is missed")


@pytest.mark.parametrize("kind", KINDS[1:])
def test_an_upload_that_failed_earlier_does_not_replace_the_file(kind):
    site = KeyedSite(size=3)
    rows = Rows(site, kind)
    write_to_one_replica(site, rows.bucket.name, [*sorted(rows.list_keys()), "control"])
    assert rows.bucket.get("control").status == 404
    rows.write()
    site.cluster.heal()
    site.cluster.until(site.cluster.whole, "the node is back")
    assert rows.bucket.get("control?r=3").body == EARLIER
    lost = {
        file.key for file in rows.files if rows.bucket.get(f"{file.key}?r=3").body != file.content
    }
    # A conditional write cannot tell a failed upload from a slow one, which it must not replace.
    assert lost == rows.list_conditional_keys()


@pytest.mark.parametrize("kind", MAIN_KINDS)
def test_lifecycle_counts_the_age_of_the_file_from_its_write(kind):
    site = KeyedSite(lifecycle={"day_seconds": DAY_S})
    rows = Rows(site, kind)
    require_success(rows.other_client.put("control", EARLIER))
    site.cluster.pass_time(4 * DAY_S)
    rows.write()
    expiry = {"Expiration": {"Days": 3}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    rules = [{"ID": "all", "Status": "Enabled", "Filter": {}, **expiry}]
    decode(rows.bucket.call("PUT settings", {"lifecycle": {"Rules": rules}}))
    site.cluster.pass_time(DAY_S / 2)
    if rows.has_versions:
        kept = Counter(key for key, _, is_marker in rows.bucket.versions() if not is_marker)
        assert {f.key for f in rows.files if f.effect == REPLACE and kept[f.key] < 2} == set()
        assert rows.list_removed_sources() - kept.keys() == set()
    site.cluster.pass_time(2 * DAY_S)
    assert rows.bucket.get("control").status == 404
    assert rows.find_wrong_files(site) == set()
    site.cluster.pass_time(3 * DAY_S)
    assert site.call(f"GET /{rows.bucket.name}").texts("Contents/Key") == []


def test_the_default_retention_protects_the_file_from_its_write():
    site = KeyedSite()
    rows = Rows(site, "locked")
    retention = {"mode": "COMPLIANCE", "days": 1}
    decode(rows.bucket.call("PUT settings", {"default_retention": retention}))
    site.cluster.pass_time(10)
    earliest_end_s = site.cluster.wall_ms() // 1000 + 86400
    rows.write()
    for file in rows.files:
        headers = rows.bucket.s3.get(file.key).headers
        deletion = rows.other_client.s3.delete_version(file.key, headers["x-amz-version-id"])
        assert deletion.status == 403, file.key
        end = datetime.fromisoformat(headers["x-amz-object-lock-retain-until-date"])
        assert end.timestamp() >= earliest_end_s, file.key
    assert rows.find_wrong_files(site) == set()


def wait_until_coded(site, bucket):
    for _ in range(20):
        site.cluster.pass_time(2.1)
        code = decode(site.admin(f"GET /v1/buckets/{bucket}/code"))
        if code["coded_bytes"] and not (code["waiting_bytes"] or code["busy"]):
            return code["coded_bytes"]
    raise AssertionError(code)


@pytest.mark.parametrize("kind", ["latest", "versioned"])
def test_the_file_is_erasure_coded_and_outlasts_its_coded_source_and_a_node(monkeypatch, kind):
    monkeypatch.setattr(stored_parts, "CHUNK_BYTES", CHUNK_BYTES)
    site = KeyedSite(size=3)
    for node in site.cluster.up:
        node.coordinator.bodies.inline_max = CHUNK_BYTES - 1
        node.coordinator.bodies.chunk_bytes = CHUNK_BYTES
    rows = Rows(site, kind, size=2 * CHUNK_BYTES)
    name = rows.bucket.name
    site.admin(f"PUT /v1/buckets/{name}/code", {"code": "2+1", "after_s": 0, "force": True})
    wait_until_coded(site, name)
    rows.write()
    unseen_keys = rows.list_keys()
    for key, version, _ in rows.bucket.s3.versions():
        if key in unseen_keys:
            unseen_keys.remove(key)
        else:
            require_success(rows.other_client.s3.delete_version(key, version))
    assert wait_until_coded(site, name) == sum(len(file.content) for file in rows.files)
    site.cluster.up[-1].kill()
    assert rows.find_wrong_files(site) == set()


@pytest.mark.parametrize("kind", [*MAIN_KINDS, "suspended"])
def test_the_events_name_the_writer(kind):
    site = KeyedSite(events={"webhooks": {"hook": {"url": URL}}})
    receiver = Receiver(site.cluster.network)
    rows = Rows(site, kind)
    require_success(site.call(f"PUT /{rows.bucket.name}?notification", notification(rule())))
    earlier = rows.write_earlier()
    settle(site)
    rows.erase(earlier)
    settle(site)
    seen = len(receiver.records)
    rows.write()
    settle(site)
    events = set()
    for record, (name, key) in list(zip(receiver.records, receiver.events, strict=True))[seen:]:
        events.add((key, name.partition(":")[0], record["userIdentity"]["principalId"]))
    expected = {(key, "ObjectCreated", "root") for key in rows.list_keys()}
    remover = "" if kind == "siblings" else "root"  # There, no delete leaves a version behind.
    expected |= {(key, "ObjectRemoved", remover) for key in rows.list_removed_sources()}
    assert events == expected
    etags = receiver.files()
    for file in rows.files:
        assert f'"{etags[file.key]}"' == rows.bucket.s3.get(file.key).headers["etag"], file.key


def test_the_audit_log_names_the_writer():
    site = KeyedSite(log={"audit_scope": "all"})
    rows = Rows(site, "versioned")
    rows.erase(rows.write_earlier())
    rows.write()
    last_entries = {}
    for entry in decode(site.admin("GET /v1/audit?limit=200"))["entries"]:
        if entry["action"].startswith(("Put", "Delete", "PUT", "POST", "DELETE")):
            last_entries.setdefault(entry.get("file"), (entry["key"], entry["kind"]))
    expected = dict.fromkeys(rows.list_keys(), ("root", "request"))
    expected |= dict.fromkeys(rows.list_removed_sources(), ("root", "delete"))
    assert {key: last_entries.get(f"{rows.bucket.name}/{key}") for key in expected} == expected
