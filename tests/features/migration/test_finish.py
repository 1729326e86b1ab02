"""Who may write before and after the finish, and what the finish applies."""

import json

import msgspec
import pytest

from dynamo.cli.backup.rules import cipher
from dynamo.errors import BucketMigrating
from dynamo.features.migration.rules.protocol import ChangedVersion, VersionsToChange
from dynamo.features.migration.rules.state import MigrationState, SourceIdentity
from dynamo.features.record_transfer.rules.protocol import frame
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, Upload
from dynamo.kernel.model.formats.migration import MIGRATION_RUN, MIGRATION_STATE
from tests.features.backup.conftest import Operator
from tests.features.file_operations.store import Rest, decode, problem
from tests.features.migration.fake_minio import VERSIONING, Reply
from tests.features.migration.stage import URL, Migration
from tests.features.write_table.stage import KeyedSite
from tests.support.cluster import API_PORT, Body
from tests.support.keyed_store import APP, NOBODY, SECRET, request, xml
from tests.support.s3 import ADMIN, WITH_KEYS
from tests.support.sites import Site, settle

EXPIRY = (
    b"<LifecycleConfiguration><Rule><ID>r</ID><Status>Enabled</Status><Filter><Prefix>old</Prefix>"
    b"</Filter><Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"
)
TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>%b</Value></Tag></TagSet></Tagging>"
WEBHOOK = (
    b"<NotificationConfiguration><QueueConfiguration><Queue>arn:minio:sqs::hook:webhook</Queue>"
    b"<Event>s3:ObjectCreated:*</Event></QueueConfiguration></NotificationConfiguration>"
)


def statement(effect, resource, **more):
    return {
        "Effect": effect,
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{resource}",
        **more,
    }


def policy(*statements):
    return {"Version": "2012-10-17", "Statement": list(statements)}


def add_settings(migration):
    public = policy(
        statement("Allow", "box/*", Principal="*"), statement("Deny", "box/secret", Principal="*")
    )
    bucket = migration.minio.buckets["box"]
    bucket.documents |= {"lifecycle": EXPIRY, "policy": json.dumps(public).encode()}
    bucket.quota = 1000
    for key in ("a", "secret"):
        migration.minio.put(f"box/{key}", b"1")


def read_postponed(site):
    return (
        site.call("GET /box?lifecycle").status,
        site.call("GET /box/a", token=NOBODY).status,
        decode(site.call("GET /v1/buckets/box"))["max_bytes"],
    )


def list_problem_codes(site):
    return [entry["code"] for entry in decode(site.admin("GET /v1/problems"))["problems"]]


def test_only_the_finish_applies_the_postponed_settings_and_admits_clients(plain):
    site = plain.site
    add_settings(plain)
    plain.run()
    assert read_postponed(site) == (404, 403, None)
    refusal = plain.bucket().put("a", b"2")
    assert refusal.error == (409, "InvalidBucketState")
    assert b"migration" in refusal.body
    site.cluster.pass_time(10)
    assert "migration_unfinished" in list_problem_codes(site)

    plain.run("--finish")
    assert read_postponed(site) == (200, 200, 1000)
    assert [site.call("GET /box/secret", **who).status for who in ({}, {"token": NOBODY})] == [
        200,
        403,
    ]
    assert plain.bucket().put("a", b"2").status == 200
    site.cluster.pass_time(10)
    assert "migration_unfinished" not in list_problem_codes(site)


def test_abandoning_needs_no_source_and_applies_nothing(plain):
    add_settings(plain)
    plain.run()
    plain.invoke("migrate", "--abandon", "box", status=2)
    plain.invoke("migrate", "--abandon", "box", "--yes")
    assert plain.minio.requests == []
    assert read_postponed(plain.site) == (404, 403, None)
    plain.assert_equal()
    assert plain.bucket().put("a", b"2").status == 200
    assert "takes over only an empty one" in plain.run(status=1)
    assert plain.bucket().get("a").body == b"2"


@pytest.mark.parametrize(
    ("line", "body"),
    [
        ("DELETE /box/a", b""),
        ("DELETE /box/a?versionId={id}", b""),
        ("PUT /box/a?tagging", TAGS % b"1"),
        ("PUT /box/a?legal-hold", xml("LegalHold/Status", "ON")),
        ("POST /box/a?uploads", b""),
        ("DELETE /v1/buckets/box/objects/a", b""),
        ("DELETE /v1/buckets/box?recursive=true", b""),
    ],
)
def test_a_client_cannot_delete_or_change_a_copy(locked, line, body):
    version = locked.minio.put("box/a", b"1")
    locked.run()
    assert locked.site.call(line.format(id=version.id), body).status == 409
    assert locked.counts() == {}


def test_a_client_cannot_delete_an_unlocked_bucket_either(plain):
    plain.run()
    assert problem(plain.site.call("DELETE /v1/buckets/box?recursive=true")) == (
        409,
        "bucket_migrating",
    )
    assert plain.site.call("DELETE /box").status == 409
    plain.run("--finish")
    assert plain.bucket().put("a", b"1").status == 200


def test_the_bucket_s_own_lifecycle_rules_wait_for_the_finish():
    migration = Migration(KeyedSite(lifecycle={"day_seconds": 10}))
    migration.minio.add_bucket("box")
    migration.minio.put("box/old", b"1")
    migration.run()
    assert migration.site.call("PUT /box?lifecycle", EXPIRY).status == 200
    migration.site.cluster.pass_time(60)
    migration.assert_equal()
    migration.run("--finish")
    migration.site.cluster.pass_time(60)
    assert migration.list_versions() == []


def test_lifecycle_rules_count_from_the_source_s_dates():
    migration = Migration(KeyedSite(lifecycle={"day_seconds": 10}))
    rule = xml("NoncurrentVersionExpiration/NoncurrentDays", "900")
    lifecycle = EXPIRY.replace(b"<Expiration><Days>1</Days></Expiration>", rule)
    migration.minio.add_bucket("box", versioning=VERSIONING, lifecycle=lifecycle)
    for body in (b"1", b"2"):
        migration.minio.put("box/old", body)
    migration.minio.put("box/old", b"3", date_ms=migration.site.cluster.wall_ms())
    migration.run("--finish")
    migration.site.cluster.pass_time(60)
    assert [body for *_, body in migration.list_versions()] == [b"3", b"2"]


def test_an_incoming_mirror_waits_for_the_finish(plain):
    plain.run()
    other_site = KeyedSite(plain.site)
    other_site.call("PUT /box")
    other_site.add_mirror("box", plain.site)
    Rest(other_site, "box").put("a", b"1")
    other_site.cluster.pass_time(30)
    assert plain.list_versions() == []
    plain.run("--finish")
    other_site.cluster.pass_time(600)
    assert plain.bucket().get("a").body == b"1"


def test_no_migration_changes_a_finished_bucket_even_after_its_deletion(plain):
    site = plain.site
    plain.minio.put("box/a", b"1")
    plain.run("--finish")
    plain.bucket().delete("a")
    for line in ("GET /box", "DELETE /box", "PUT /box"):
        assert site.call(line).status < 300
        assert "is finished" in plain.run(status=1)
        plain.run("--finish")
        assert site.call("GET /box/a").status == 404
    plain.minio.deployment_id = "second"
    assert "from another store" in plain.run("--finish", status=1)


@pytest.mark.parametrize("words", ["--finish", "--abandon", ""])
def test_the_node_refuses_a_slow_run_that_another_has_overtaken(plain, words):
    plain.minio.put("box/a", b"old")
    other = Migration(plain.site, plain.minio)

    def overtake(route, body):
        if route == "files":
            plain.minio.put("box/a", b"new")
            other.run()
            other.run(words)

    plain.operator.before = overtake
    plain.run(status=1)
    assert plain.bucket().get("a").body == b"new"


def test_a_write_that_began_before_the_finish_is_refused_at_its_commit(plain):
    plain.minio.put("box/a", b"1")
    plain.run()
    coordinator = plain.site.cluster.up[0].coordinator
    run_id = coordinator.buckets.table.get("box").properties.document(MIGRATION_RUN)
    read = coordinator.replicas.read

    async def read_and_end(*arguments):
        result = await read(*arguments)
        await coordinator.change_documents("box", lambda _: {MIGRATION_RUN: ""})
        return result

    coordinator.replicas.read = read_and_end
    request = frame(VersionsToChange("box", run_id, [ChangedVersion("a", "null", None)]))
    answer = plain.site.call("POST /v1/migrations/changes", request, ADMIN)
    assert problem(answer) == (409, "migration_run_ended")
    coordinator.replicas.read = read
    plain.assert_equal()


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("condition", [None, lambda version: None])
def test_an_upload_that_began_before_the_migration_is_refused_at_its_commit(size, condition):
    site = KeyedSite(size=size)
    site.call("PUT /box")
    coordinator = site.cluster.up[0].coordinator
    state = MigrationState(SourceIdentity(URL), 0)

    async def begin_migration(content):
        mark = {MIGRATION_RUN: "0" * 16, MIGRATION_STATE: state.encode()}
        await coordinator.change_documents("box", lambda _: mark)

    upload = Upload(body=Body(b"1"))
    put = PutRequest("box", "a", upload, STRICT, before_write=begin_migration, condition=condition)
    with pytest.raises(BucketMigrating):
        site.cluster.run(coordinator.put(put))
    assert site.call("GET /box/a").status == 404


@pytest.mark.parametrize("change", ["file", "tag", "setting", "bucket"])
def test_a_finish_fails_if_the_source_changes_meanwhile(plain, change):
    minio = plain.minio
    version = minio.put("box/a", b"1")

    def write(route, body):
        if route != "files":
            return
        if change == "file":
            minio.put("box/b", b"1")
        elif change == "tag":
            version.tags = "a=1"
        elif change == "setting":
            minio.buckets["box"].quota = 5
        else:
            minio.add_bucket("new")

    plain.operator.before = write
    words = "--finish" if change not in ("file", "setting") else "--finish --accept-loss"
    assert "during the finish" in plain.run(words, status=1)
    assert plain.bucket().put("a", b"2").status == 409
    plain.operator.before = lambda route, body: None
    plain.run("--finish")
    plain.assert_equal()


def test_a_setting_that_stays_behind_is_named_at_once_and_needs_consent(plain):
    plain.minio.add_bucket("other")
    plain.minio.buckets["box"].documents["notification"] = WEBHOOK
    for words in ("--dry-run", "", "--finish"):
        assert "box: The setting 'notification' stays behind" in plain.run(words, status=1)
    assert plain.bucket("other").put("a", b"1").status == 409
    plain.site.admin("PUT /v1/webhooks/hook", {"url": "http://192.0.2.1/"})
    plain.run()
    assert plain.site.call("GET /box?notification").texts("QueueConfiguration") == []
    plain.run("--finish")
    assert len(plain.site.call("GET /box?notification").texts("QueueConfiguration")) == 1


def test_an_interrupted_finish_can_be_repeated(plain):
    plain.minio.add_bucket("other")

    def interrupt(route, body):
        if route == "finish" and plain.operator.asked[route]:
            raise KeyboardInterrupt

    plain.operator.before = interrupt
    plain.run("--finish", status=1)
    plain.operator.before = lambda route, body: None
    statuses = [bucket["status"] for bucket in plain.report("--finish")["buckets"]]
    assert statuses == ["finished earlier", "finished"]


def test_an_empty_bucket_is_taken_over_after_a_question_and_keeps_its_own_settings(locked):
    site = locked.site
    site.call("PUT /v1/buckets/box", {"conflicts": "siblings"})
    site.call("PUT /v1/buckets/box/settings", {"tags": {"a": "own"}, "encryption": True})
    locked.minio.buckets["box"].documents["tagging"] = TAGS % b"theirs"
    locked.minio.put("box/a", b"1")
    question = locked.invoke("migrate", URL, status=2).output
    assert "takes over the empty buckets box" in question
    assert "cannot be undone" in question
    assert locked.list_versions() == []
    assert "has its own here" in locked.run(status=1)
    locked.assert_equal()
    assert site.call("GET /box?tagging").text("TagSet/Tag/Value") == "own"
    assert site.call("GET /box/a").headers["x-amz-server-side-encryption"] == "AES256"


def test_a_copied_setting_follows_the_source(plain):
    documents = plain.minio.buckets["box"].documents
    for value in ("1", "2", None):
        documents["tagging"] = value and TAGS % value.encode()
        plain.run()
        assert plain.site.call("GET /box?tagging").text("TagSet/Tag/Value") == value


def test_a_bucket_with_files_is_left_alone(plain):
    plain.site.call("PUT /box")
    plain.bucket().put("own", b"1")
    plain.minio.put("box/a", b"1")
    plain.run("--finish --accept-loss", status=1)
    assert [key for key, *_ in plain.list_versions()] == ["own"]
    assert plain.bucket().put("own", b"2").status == 200


def test_a_file_from_a_node_that_missed_the_migration_is_never_changed(plain):
    plain.run()
    migrating = plain.site.cluster.up[0].coordinator.buckets.table.migrating
    states = dict(migrating)
    migrating.clear()
    for key in "ab":
        plain.bucket().put(key, b"own")
    migrating.update(states)
    plain.minio.put("box/a", b"1")
    assert "A client has stored" in plain.run(status=1)
    assert [body for *_, body in plain.list_versions()] == [b"own", b"own"]


def test_keys_come_with_the_finish_and_some_need_their_own_consent(plain):
    site = plain.site
    site.call("PUT /payroll")
    plain.minio.put("box/a", b"1")
    plain.minio.users = {
        name: policy(statement("Allow", resource))
        for name, resource in {"ann": "box/*", "wide": "*", "app": "box/*", "gone": "box/*"}.items()
    }
    site.make_key("gone", id="gone", secret=SECRET)
    site.admin("DELETE /v1/keys/gone")

    def list_outcomes(words):
        return {key["id"]: key["outcome"] for key in plain.report(words)["keys"]}

    def can_read(name):
        return site.call("GET /box/a", token=f"{name}.{name}-secret").status == 200

    unchanged = {"root": "same", "app": "differs", "gone": "skipped"}
    assert list_outcomes("") == unchanged | {"ann": "new", "wide": "new"}
    assert not can_read("ann")
    assert list_outcomes("--finish") == unchanged | {"ann": "added", "wide": "skipped"}
    assert [can_read(name) for name in plain.minio.users] == [True, False, False, False]
    del plain.minio.users["ann"]
    assert list_outcomes("--finish --add-wide-keys") == unchanged | {"wide": "added"}
    (warning,) = [line for line in plain.report("--finish")["warnings"] if "key rm" in line]
    assert "`dynamo key rm ann`" in warning
    assert can_read("ann")
    assert site.call("PUT /payroll/a", b"1", APP).status == 200


def test_a_service_account_is_not_added_if_its_user_was_revoked_here(plain):
    plain.minio.users = {name: policy(statement("Allow", "box/*")) for name in ("app", "gone")}
    plain.minio.accounts = {"laptop": "gone", "phone": "app"}
    plain.site.make_key("gone", id="gone", secret=SECRET)
    plain.site.admin("DELETE /v1/keys/gone")
    keys = {key["id"]: key for key in plain.report("--finish")["keys"]}
    assert (keys["laptop"]["outcome"], keys["phone"]["outcome"]) == ("skipped", "added")
    assert "Its user app differs here" in keys["phone"]["reason"]


@pytest.mark.parametrize(("words", "status"), [("--finish", 1), ("--finish --accept-loss", 0)])
def test_a_key_that_changes_during_the_finish_is_named_and_not_added(plain, words, status):
    wide, narrow = (policy(statement("Allow", path)) for path in ("box/*", "box/a"))
    plain.minio.users = dict.fromkeys(("kept", "gone", "narrowed"), wide)

    def change_users(line, _):
        if "versions" in line:
            plain.minio.users = {"kept": wide, "narrowed": narrow, "late": wide}

    plain.minio.alter = change_users
    assert "during the finish: gone, late and narrowed." in plain.run(words, status)
    keys = {key["id"]: key["outcome"] for key in plain.report("--finish")["keys"]}
    assert keys == {"root": "same", "kept": "added" if status else "same"} | dict.fromkeys(
        ("late", "narrowed"), "added"
    )
    assert plain.site.call("GET /box", token="gone.gone-secret").status == 403


def test_an_anonymous_upload_cannot_publish_itself(plain):
    drop_box = policy(statement("Allow", "box/*", Principal="*") | {"Action": "s3:PutObject"})
    plain.minio.buckets["box"].documents["policy"] = json.dumps(drop_box).encode()
    assert "ignores public ACLs" in plain.run("--finish")
    assert plain.site.call("PUT /box/a", b"1", token=NOBODY, x_amz_acl="public-read").status == 200
    assert plain.site.call("GET /box/a", token=NOBODY).status == 403


def test_a_proxy_s_404_does_not_prove_that_a_setting_is_absent(plain):
    plain.minio.alter = lambda line, _: Reply(404) if "encryption" in line else None
    assert "could not be read: encryption" in plain.run("--finish", status=1)


def test_a_setting_without_content_is_not_set(plain):
    plain.minio.alter = lambda line, _: Reply(204) if "website" in line else None
    assert plain.report("--finish")["buckets"][0]["losses"] == []


def test_the_root_key_needs_its_own_consent(plain):
    plain.minio.root_id = "minioadmin"
    plain.key = "minioadmin", "minio-secret"
    assert "--add-root-key" in plain.run("--finish --add-wide-keys")
    assert plain.site.call("GET /box", token="minioadmin.minio-secret").status == 403
    plain.run("--finish --add-root-key")
    assert plain.site.call("GET /box", token="minioadmin.minio-secret").status == 200


def test_minio_s_version_ids_have_the_same_permissions_and_locks(locked):
    site = locked.site
    first = locked.minio.put("box/a", b"1", x_amz_object_lock_legal_hold="ON")
    second = locked.minio.put("box/a", b"2")
    locked.minio.put("box/a", b"3")
    locked.run("--finish")
    answer = site.call(f"GET /box/a?versionId={first.id}")
    assert answer.body == b"1"
    assert Rest(site, "box").get("a", first.id).status in (400, 404)
    site.call("PUT /box/copy", x_amz_copy_source=f"box/a?versionId={first.id}")
    assert site.call("GET /box/copy").body == b"1"
    assert site.call(f"GET /box/copy?versionId={first.id}").error == (404, "NoSuchVersion")
    answer_to_unknown = site.call(f"DELETE /box/copy?versionId={first.id}")
    assert answer_to_unknown.headers["x-amz-version-id"] == first.id
    page = site.call(f"GET /box?versions&key-marker=a&version-id-marker={second.id}")
    assert page.texts("Version/Key") == ["a", "copy"]
    assert site.call(f"DELETE /box/a?versionId={first.id}").status == 403
    for version_id in (first.id, first.id.replace("0", "1")):
        assert site.call(f"GET /box/a?versionId={version_id}", token=NOBODY).status == 403

    condition = {"StringEquals": {"s3:VersionId": answer.headers["x-amz-version-id"]}}
    denial = statement("Deny", "box/*", Principal="*", Condition=condition)
    denial["Action"] = "s3:GetObjectVersion"
    assert site.call("PUT /box?policy", json.dumps(policy(denial)).encode()).status == 204
    assert site.call(f"GET /box/a?versionId={first.id}").status == 403
    assert site.call("PUT /box/b", x_amz_copy_source=f"box/a?versionId={first.id}").status == 403

    objects = (
        f"<Object><Key>a</Key><VersionId>{v.id}</VersionId></Object>" for v in (first, second)
    )
    result = site.call("POST /box?delete", f"<Delete>{''.join(objects)}</Delete>".encode())
    assert result.texts("Error/VersionId") == [first.id]
    assert result.texts("Deleted/VersionId") == [second.id]
    assert site.call(f"GET /box/a?versionId={second.id}").status == 404


def test_backups_and_mirrors_carry_a_bucket_only_after_its_finish(locked, tmp_path, monkeypatch):
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "open sesame")
    monkeypatch.setattr(cipher, "SCRYPT_COST", 4)
    site = locked.site
    first = locked.minio.put("box/a", b"1", b"2", tags="a=1", x_amz_server_side_encryption="AES256")
    locked.minio.put("box/a")
    locked.run()
    skipping = locked.operator.counts(f"make {tmp_path}/backup")
    assert "files" not in skipping
    assert "migration is unfinished: box" in skipping["warnings"][0]
    locked.run("--finish")
    assert locked.operator.counts(f"make {tmp_path}/backup")["files"] == 2

    restored = Migration(KeyedSite(site), locked.minio)
    Operator(restored.site).run(f"restore {tmp_path}/backup box --yes")
    mirrored = Migration(KeyedSite(site, number=3), locked.minio)
    mirrored.site.call("PUT /box", x_amz_bucket_object_lock_enabled="true")
    site.add_mirror("box", mirrored.site)
    settle(site)
    for copy in (restored, mirrored):
        copy.assert_equal()
        assert copy.site.call(f"GET /box/a?versionId={first.id}").body == b"12"


def test_a_cluster_that_is_restored_whole_remembers_the_finish(plain, tmp_path, monkeypatch):
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "open sesame")
    monkeypatch.setattr(cipher, "SCRYPT_COST", 4)
    plain.minio.put("box/a", b"1")
    plain.run("--finish")
    plain.site.call("DELETE /v1/buckets/box?recursive=true")
    plain.operator.run(f"make {tmp_path}/backup")
    site = Site(plain.site, 2, **WITH_KEYS)
    print(Operator(site).run(f"restore {tmp_path}/backup --yes").output)
    listing = site.send(request(ADMIN, "GET /v1/migrations/buckets"), port=API_PORT)
    (bucket,) = msgspec.msgpack.decode(listing.body)
    assert (bucket["name"], bucket["status"]) == ("box", "finished")


def test_a_restore_does_not_enter_a_migrating_bucket(plain, tmp_path, monkeypatch):
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "open sesame")
    monkeypatch.setattr(cipher, "SCRYPT_COST", 4)
    plain.site.call("PUT /box")
    plain.bucket().put("own", b"1")
    plain.operator.run(f"make {tmp_path}/backup")
    plain.bucket().delete("own")
    plain.run()
    assert "migration" in plain.operator.run(f"restore {tmp_path}/backup box --yes", 1).output
    assert plain.list_versions() == []


BLOCK = (
    b"<PublicAccessBlockConfiguration><IgnorePublicAcls>true</IgnorePublicAcls>"
    b"</PublicAccessBlockConfiguration>"
)
OWNERSHIP = (
    b"<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule>"
    b"</OwnershipControls>"
)


@pytest.mark.parametrize("is_set_here", [False, True])
def test_another_store_s_public_policy_applies_only_if_it_is_set_here(plain, is_set_here):
    public = json.dumps(policy(statement("Allow", "box/*", Principal="*"))).encode()
    plain.minio.is_minio = False
    plain.minio.buckets["box"].documents["policy"] = public
    plain.minio.put("box/a", b"1")
    assert "It allows public access" in plain.run("--finish", status=1)
    if is_set_here:
        assert plain.site.call("PUT /box?policy", public).status == 204
    plain.run("--finish" if is_set_here else "--finish --accept-loss")
    assert plain.site.call("GET /box/a", token=NOBODY).status == (200 if is_set_here else 403)


@pytest.mark.parametrize(
    ("name", "document"), [("publicAccessBlock", BLOCK), ("ownershipControls", OWNERSHIP)]
)
def test_another_store_s_restriction_of_acls_is_copied(plain, name, document):
    plain.minio.is_minio = False
    plain.minio.buckets["box"].documents[name] = document
    plain.minio.alter = lambda line, _: Reply(403) if name in line else None
    assert f"could not be read: {name}" in plain.run("--finish", status=1)
    plain.minio.alter = lambda line, _: None
    plain.run("--finish")
    plain.site.call("PUT /box/a", b"1", x_amz_acl="public-read")
    assert plain.site.call("GET /box/a", token=NOBODY).status in (403, 404)
    assert plain.site.call(f"GET /box?{name}").status == 200


def test_the_cluster_is_not_its_own_source(plain):
    plain.minio.is_minio = False
    plain.site.call("PUT /box")
    greeting = plain.site.call("GET /box?dynamo-mirror").body
    plain.minio.buckets["box"].documents["dynamo-mirror"] = greeting
    for words in ("", "box --finish --accept-loss"):
        assert "is this cluster itself" in plain.run(words, status=1)
    assert plain.bucket().put("a", b"1").status == 200


def test_another_store_at_the_same_url_begins_only_named_buckets(plain):
    plain.run("--finish")
    plain.minio.deployment_id = "second"
    plain.minio.add_bucket("queue")
    plain.site.call("PUT /queue")
    assert "name it after the URL" in plain.run(status=1)
    assert plain.bucket("queue").put("a", b"1").status == 200
    plain.bucket("queue").delete("a")
    assert plain.report("queue")["buckets"][0]["status"] == "migrating"


def test_a_cluster_without_keys_is_named_before_the_question(plain):
    assert "does not require access keys" not in plain.run("--dry-run")
    plain.operator = Operator(Site())
    assert "does not require access keys" in plain.invoke("migrate", URL, status=2).output


@pytest.mark.parametrize(
    ("name", "more", "message"),
    [
        ("tim", {"Condition": {"StringEquals": {"s3:ExistingObjectTag/x": "1"}}}, "denied every"),
        ("x" * 300, {}, "Not added."),
    ],
    ids=["denied", "refused"],
)
def test_a_key_that_would_not_work_is_a_loss(plain, name, more, message):
    plain.minio.users = {name: policy(statement("Allow", "box/*", **more))}
    assert message in plain.run("--finish", status=1)
    assert plain.bucket().put("a", b"1").status == 409
    plain.run("--finish --accept-loss")
    assert plain.bucket().put("a", b"1").status == 200


@pytest.mark.parametrize("is_accepted", [False, True])
@pytest.mark.parametrize("change", [{"status": "disabled"}, {"secretKey": "another-secret"}])
def test_a_key_that_no_longer_works_in_minio_blocks_the_finish(plain, change, is_accepted):
    refused_name = "x" * 300
    plain.minio.users = dict.fromkeys(("eve", refused_name), policy(statement("Allow", "box/*")))
    plain.run("--finish", status=1)
    del plain.minio.users[refused_name]
    plain.minio.user_changes["eve"] = change
    command = "rm eve" if "status" in change else "rotate eve --secret -"
    for words in ("--dry-run", "--finish"):
        assert f"`dynamo key {command}`" in plain.run(words, status=1)
    assert plain.bucket().put("a", b"1").status == 409
    if not is_accepted and "status" in change:
        plain.site.admin("DELETE /v1/keys/eve")
    elif not is_accepted:
        plain.site.admin("POST /v1/keys/eve/rotate", {"secret": change["secretKey"]})
    plain.run("--finish --accept-loss" if is_accepted else "--finish")
    assert plain.bucket().put("a", b"1").status == 200
    assert plain.site.call("GET /box/a", token="eve.eve-secret").status == (
        200 if is_accepted else 403
    )


def test_a_disabled_key_with_a_new_secret_is_not_kept_with_its_old_one_unnamed(plain):
    plain.minio.users = {"eve": policy(statement("Allow", "box/*"))}
    plain.run("--finish")
    plain.minio.user_changes["eve"] = {"status": "disabled", "secretKey": "another-secret"}
    plain.minio.add_bucket("other")
    assert "`dynamo key rotate eve --secret -`" in plain.run("--finish", status=1)


def test_a_key_that_was_rotated_here_does_not_block_a_later_finish(plain):
    plain.minio.users = {"eve": policy(statement("Allow", "box/*"))}
    plain.run("--finish")
    assert plain.site.admin("POST /v1/keys/eve/rotate", {"overlap": 0}).status == 200
    plain.minio.add_bucket("other")
    assert "has another secret, and is kept" in plain.run("--finish")
    assert plain.bucket("other").put("a", b"1").status == 200


@pytest.mark.parametrize(("resource", "status"), [("box/*", 0), ("box/a", 1)])
def test_a_policy_that_is_set_here_may_differ_in_its_formatting(plain, resource, status):
    theirs, ours = (policy(statement("Allow", r, Principal="*")) for r in ("box/*", resource))
    plain.minio.is_minio = False
    plain.minio.buckets["box"].documents["policy"] = json.dumps(theirs).encode()
    advice = plain.run("--finish", status=1)
    assert "first set the source's public access block" in advice
    assert "including any Deny" in advice
    document = json.dumps(ours, indent=2, sort_keys=True).encode()
    assert plain.site.call("PUT /box?policy", document).status == 204
    assert ("has its own here" in plain.run("--finish", status)) == bool(status)


def test_a_lifecycle_rule_may_filter_by_an_empty_tag(plain):
    rules = EXPIRY.replace(b"<Prefix>old</Prefix>", b"<Tag><Key>old</Key></Tag>")
    plain.minio.buckets["box"].documents["lifecycle"] = rules
    plain.run("--finish")
    assert plain.site.call("GET /box?lifecycle").text("Rule/Filter/Tag/Key") == "old"
