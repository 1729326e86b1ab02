"""Access is never wider than in the source, and what a source does not reveal is named."""

import json
from io import BytesIO
from zipfile import ZipFile

import pytest

from tests.features.access.policies import allow, deny, document
from tests.features.migration.fake_minio import LOCK, VERSIONING, Reply, make_archive
from tests.support.keyed_store import NOBODY

READER = document(allow("GetObject", "box/*"))
BLOCK = b"<PublicAccessBlockConfiguration><%b>%b</%b></PublicAccessBlockConfiguration>"


def make_block(flag, value=b"true"):
    return BLOCK % (flag, value, flag)


def is_published_by_acl(migration):
    assert migration.site.call("PUT /box/new", b"1", x_amz_acl="public-read").status == 200
    return migration.site.call("GET /box/new", token=NOBODY).status == 200


def edit_export(migration, edit):
    """Let a function change the parts of each export."""

    def alter(line, reply):
        if "export-iam" not in line:
            return None
        with ZipFile(BytesIO(reply.body)) as archive:
            parts = {n[11:-5]: json.loads(archive.read(n)) or {} for n in archive.namelist()}
        edit(parts)
        files = {f"iam-assets/{n}.json": json.dumps(part).encode() for n, part in parts.items()}
        return Reply(200, make_archive(files))

    migration.minio.alter = alter


@pytest.fixture
def keyed(plain):
    """Return a migration whose source has the user `ann` with the service account `job`."""
    plain.minio.put("box/a", b"1")
    plain.minio.users = {"ann": READER}
    plain.minio.accounts = {"job": "ann"}
    return plain


def can_read(migration, key_id):
    return migration.site.call("GET /box/a", token=f"{key_id}.{key_id}-secret").status == 200


@pytest.mark.parametrize("words", ["--finish", "--abandon"])
@pytest.mark.parametrize("is_minio", [True, False])
def test_a_migrated_bucket_ignores_public_acls(plain, is_minio, words):
    plain.minio.is_minio = is_minio
    plain.run()
    assert plain.site.call("GET /box?publicAccessBlock").status == 404
    plain.run(words)
    assert not is_published_by_acl(plain)
    assert plain.site.call("DELETE /box?publicAccessBlock").status == 204
    assert is_published_by_acl(plain)


def test_an_open_block_of_another_store_does_not_prove_that_its_account_has_none(plain):
    plain.minio.is_minio = False
    block = make_block(b"IgnorePublicAcls", b"false")
    plain.minio.buckets["box"].documents["publicAccessBlock"] = block
    plain.run("--finish")
    assert not is_published_by_acl(plain)


@pytest.mark.parametrize("value", [b"true", b"false"])
def test_a_bucket_keeps_its_own_block_without_a_loss(plain, value):
    plain.site.call("PUT /box")
    plain.site.call("PUT /box?publicAccessBlock", make_block(b"BlockPublicPolicy", value))
    plain.run("--finish")
    assert plain.site.call("GET /box?publicAccessBlock").text("BlockPublicPolicy") == value.decode()
    assert is_published_by_acl(plain) == (value == b"false")


@pytest.mark.parametrize(
    "condition",
    [
        {"StringNotEquals": {"aws:SourceVpce": "vpce-1"}},
        {"StringNotEquals": {"s3:x-amz-server-side-encryption": "aws:kms"}},
        {"StringEquals": {"unknown:Key": "1"}},
    ],
)
def test_a_deny_of_another_store_stays_behind_with_the_allow_that_it_narrows(plain, condition):
    plain.site.make_key("guest", id="guest", secret="guest-secret")
    policy = document(
        allow("GetObject", "box/*", Principal={"AWS": "guest"}),
        deny("*", "box/*", Principal="*", Condition=condition),
    )
    plain.minio.is_minio = False
    plain.minio.buckets["box"].documents["policy"] = json.dumps(policy).encode()
    plain.minio.put("box/a", b"1")
    assert "whole policy is dropped, including any Deny" in plain.run("--finish", status=1)
    plain.run("--finish --accept-loss")
    assert not can_read(plain, "guest")
    assert plain.bucket().put("a", b"2").status == 200


def test_a_deny_of_another_store_applies_if_it_is_set_here(plain):
    policy = json.dumps(document(deny("GetObject", "box/a", Principal="*"))).encode()
    plain.minio.is_minio = False
    plain.minio.buckets["box"].documents["policy"] = policy
    plain.minio.put("box/a", b"1")
    assert "`dynamo bucket policy`" in plain.run(status=1)
    plain.site.call("PUT /box?policy", policy)
    plain.run("--finish")
    assert plain.bucket().get("a").status == 403


@pytest.mark.parametrize("period", [b"", b"<Days>3</Days>"])
def test_a_default_event_hold_is_a_loss_and_the_other_locks_stay(locked, period):
    hold = b"<DefaultEventHold><Days>9</Days></DefaultEventHold>"
    rule = b"<Rule><DefaultRetention><Mode>GOVERNANCE</Mode>%b</DefaultRetention></Rule>"
    lock = LOCK.replace(b"</ObjectLockC", rule % (period + hold) + b"</ObjectLockC")
    locked.minio.buckets["box"].documents["object-lock"] = lock
    version = locked.minio.put("box/a", b"1", x_amz_object_lock_legal_hold="ON")
    assert "DefaultEventHold" in locked.run("--finish", status=1)
    locked.run("--finish --accept-loss")
    days = locked.site.call("GET /box?object-lock").text("Rule/DefaultRetention/Days")
    assert days == ("3" if period else None)
    assert locked.site.call(f"DELETE /box/a?versionId={version.id}").status == 403


@pytest.mark.parametrize(("state", "status"), [(b"Enabled", 1), (b"Disabled", 0)])
def test_mfa_delete_is_a_loss(plain, state, status):
    versioning = VERSIONING.replace(b"</Status>", b"</Status><MfaDelete>%b</MfaDelete>" % state)
    plain.minio.buckets["box"].documents["versioning"] = versioning
    assert ("MFA delete stays behind" in plain.run("--finish", status)) == bool(status)


def test_the_bucket_locks_of_r2_are_unknown(plain):
    plain.minio.is_minio = False
    words = "migrate", "http://account.r2.cloudflarestorage.com", "--yes", "--finish"
    assert "does not reveal bucket locks" in plain.invoke(*words, status=1).output
    plain.invoke(*words, "--accept-loss")
    assert plain.bucket().put("a", b"1").status == 200


def test_an_unknown_expiry_is_a_loss_until_the_key_has_one_here(keyed):
    edit_export(keyed, lambda parts: parts["svcaccts"]["job"].pop("expiration"))
    assert "would never expire here: job." in keyed.run("--finish", status=1)
    assert not can_read(keyed, "job")
    keyed.run("--finish --accept-loss")
    assert can_read(keyed, "job")
    assert "would never expire here: job." in keyed.run("--finish", status=1)
    keyed.site.admin("PUT /v1/keys/job/expiry", {"expires": "2099-01-01T00:00:00Z"})
    assert {key["outcome"] for key in keyed.report("--finish")["keys"]} == {"same"}


@pytest.mark.parametrize(
    ("part", "name", "field", "message"),
    [
        ("svcaccts", "job", "status", "job: Not added, because it has no known status"),
        ("svcaccts", "job", "sessionPolicy", "whether a session policy limits it"),
        ("svcaccts", "job", "secretKey", "unknown format"),
        ("svcaccts", "job", "parent", "unknown format"),
        ("users", "ann", "status", "the user 'ann' has no known status"),
        ("groups", "team", "status", "the group 'team' has no known status"),
        ("groups", "team", "members", "unknown format"),
        ("user_mappings", "ann", "policy", "unknown format"),
    ],
)
def test_a_missing_field_of_the_export_is_a_loss_and_grants_nothing(
    keyed, part, name, field, message
):
    def edit(parts):
        parts["groups"]["team"] = {"status": "enabled", "members": ["ann"]}
        del parts[part][name][field]

    edit_export(keyed, edit)
    assert message in keyed.run("--finish", status=1)
    keyed.run("--finish --accept-loss")
    assert not can_read(keyed, "job")


@pytest.mark.parametrize("case", ["may work", "is disabled", "has no other policy"])
def test_a_member_of_a_disabled_group_is_a_loss_if_it_may_still_work(keyed, case):
    def edit(parts):
        parts["groups"]["team"] = {"status": "disabled", "members": ["ann"]}
        parts["group_mappings"]["team"] = {"policy": "ann"}
        if case == "is disabled":
            parts["users"]["ann"]["status"] = "disabled"
        elif case == "has no other policy":
            parts["user_mappings"].clear()

    edit_export(keyed, edit)
    if case == "may work":
        assert keyed.run("--finish", status=1).count("`mc admin group rm ALIAS team ann`") == 2
    keyed.run("--finish --accept-loss" if case == "may work" else "--finish")
    assert [can_read(keyed, "ann"), can_read(keyed, "job")] == [False, False]


def test_root_s_service_accounts_are_a_loss_with_another_admin_s_key(keyed):
    keyed.minio.accounts["backup"] = "minioadmin"
    keyed.minio.root_id = "ann"
    keyed.key = "ann", "ann-secret"
    assert "their user is unknown: backup." in keyed.run("--finish", status=1)


def test_a_proxy_s_404_proves_nothing_about_another_store_s_settings(plain):
    plain.minio.is_minio = False
    plain.minio.alter = lambda line, _: Reply(404) if "?policy" in line else None
    assert "could not be read: policy" in plain.run("--finish", status=1)


def test_an_export_that_a_policy_breaks_is_no_temporary_error(plain):
    body = b"<Error><Code>InternalError</Code><Message>empty actions not allowed</Message></Error>"
    plain.minio.alter = lambda line, _: Reply(500, body) if "export-iam" in line else None
    assert "a policy has NotAction" in plain.run(status=1)
