"""A restore gives the permissions of the snapshot, less what was revoked since."""

import json
import shutil
from random import Random

import pytest

from dynamo.features.access.rules.bucket_policy import parse_policy
from dynamo.features.access.rules.entries import KeyPolicy
from dynamo.features.access.rules.statements import PolicyRequest
from dynamo.features.backup.permissions import settings, statements
from tests.features.backup.conftest import Operator
from tests.features.backup.secured import SECRET, Secured, statement
from tests.support.policies import verdict_of
from tests.support.receiver import URL
from tests.support.s3 import ADMIN, WITH_KEYS
from tests.support.sites import Site
from tests.support.varied_store import VariedStore


@pytest.fixture
def site():
    site = Secured()
    site.make_bucket("shop")
    site.make_key("app")
    site.set_grant("shop", "app")
    return site


@pytest.mark.long
def test_a_bucket_that_is_restored_first_gets_its_grants_with_the_keys(site):
    site.snapshot()
    new = Secured(site)
    assert "permission of key app in shop is not restored" in new.run("restore dir shop").stderr
    new.run("restore dir --dry-run")
    assert not new.can_read("shop/private", "app")
    assert "Warning" not in new.run("restore dir").stderr
    assert new.can_read("shop/private", "app")


@pytest.mark.parametrize("part", ["", "shop"])
@pytest.mark.long
def test_a_rotation_wins_over_the_bootstrap_secret(site, part):
    site.rotate("root", "second-secret")
    site.snapshot()
    new = Secured(site)
    assert "root gets its secret from the backup" in new.run(f"restore dir {part} --json").stderr
    assert not new.can_read("shop/private", "root")
    assert new.can_read("shop/private", "root", "second-secret")


@pytest.mark.long
def test_a_node_that_missed_the_restore_does_not_bring_the_bootstrap_secret_back(site):
    site.rotate("root", "second-secret")
    site.snapshot()
    new = Secured(site, size=3)
    new.s3.cluster.pass_time(2)
    new.s3.cluster.nodes["n23"].kill()
    new.run("restore dir")
    new.s3.restart("n23")
    new.s3.cluster.pass_time(2)
    secrets = [node.access_setup.keys.secrets_of("root", 0) for node in new.s3.cluster.up]
    assert secrets == [("second-secret",)] * 3


def test_an_imported_key_keeps_a_later_session_policy_and_gains_no_later_statement():
    wide, narrow = (statements.encode_statements([statement("Allow", r)]) for r in ("*", "shop/*"))
    saved, later = KeyPolicy((), "", "user"), KeyPolicy((("p", wide),), narrow, "user")
    assert statements.intersect_key_policies(later, saved) == KeyPolicy((), narrow, "user")


@pytest.mark.long
def test_a_new_bootstrap_secret_is_not_replaced_by_the_saved_one(site):
    site.snapshot()
    new = Secured(site, "fresh-secret")
    assert "has its own key root" in new.run("restore dir", 1).stderr
    assert not new.can_read("shop/private", "root")
    assert new.can_read("shop/private", "root", "fresh-secret")


@pytest.mark.long
def test_an_unrelated_key_with_a_saved_id_neither_inherits_nor_is_revoked(site):
    new = Secured(site)
    for key in ("app", "owner", "gone"):
        new.make_key(key, "other-secret")
    site.make_key("gone")
    site.admin("DELETE", "/v1/keys/gone")
    site.snapshot()
    assert "ids of saved ones: owner." in new.run("restore dir", 2).stderr
    assert not new.can_read("shop/shared")
    assert "ids of saved ones: owner." in new.run("restore dir --yes", 1).stderr
    assert not new.can_read("shop/private", "app", "other-secret")
    assert new.can_read("shop/shared", "gone", "other-secret")


@pytest.mark.long
def test_a_rotation_in_the_cluster_survives_a_later_change_in_the_backup(site):
    site.snapshot()
    new = Secured(site)
    new.run("restore dir")
    new.rotate("app", "second-secret")
    denial = "/v1/keys/app/policy", statement("Deny", "shop/shared")
    site.set_policy(*denial)
    site.snapshot()
    assert "has its own key app" in new.run("restore dir", 1).stderr
    new.set_policy(*denial)
    new.run("restore dir")
    assert not new.can_read("shop/private", "app")
    assert new.can_read("shop/private", "app", "second-secret")


@pytest.mark.long
def test_a_copy_keeps_the_grants_and_the_denials_of_the_original(site):
    elsewhere = {"Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}
    site.set_policy("/shop?policy", statement("Deny", "sh*/shared", "*") | elsewhere)
    site.owner("PUT", "/shop/plain", b"x")
    site.set_policy("/v1/keys/app/policy", statement("Deny", "shop/private"))
    site.make_key("job")
    site.set_policy("/v1/keys/job/policy", statement("Allow", "co*"))
    site.snapshot()
    for _ in range(2):
        said = site.run("restore dir shop --as copy").stderr
        assert "key app treats shop and copy differently" in said
        assert not site.can_read("copy/shared")
        assert not site.can_read("copy/private", "app")
        assert not site.can_read("copy/plain", "job")
        assert site.can_read("copy/plain", "app")
    site.set_policy("/copy?policy")
    assert "more access than shop did" in site.run("restore dir shop --as copy", 1).stderr


ANY_NETWORK = {"Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}
PUBLIC_STATEMENTS = {
    "policy": statement("Allow", "shop/*", "*"),
    "condition": statement("Allow", "shop/*", "*") | ANY_NETWORK,
    "list": statement("Allow", "shop/*", ["*", "job"]),
}


@pytest.mark.parametrize("means", ["property", "file ACL", "bucket ACL", *PUBLIC_STATEMENTS])
def test_a_copy_keeps_the_permissions_of_keys_and_is_public_only_on_request(site, means):
    site.make_key("job")
    policy = [statement("Allow", "shop/*", "job"), PUBLIC_STATEMENTS.get(means)]
    site.set_policy("/shop?policy", *filter(None, policy))
    site.set_public("shop", means == "property")
    if means == "bucket ACL":
        site.owner("PUT", "/shop?acl", b"", {"x-amz-acl": "public-read"})
    path = {"file ACL": "/shared", "bucket ACL": ""}.get(means, "/private")
    site.snapshot()
    for _ in range(2):
        assert "--public" in site.run("restore dir shop --as copy").stderr
        assert not site.can_read(f"copy{path}")
        assert site.can_read("copy/private", "app")
        assert site.can_read("copy/private", "job")
    site.run("restore dir shop --as open --public")
    assert site.can_read(f"open{path}")


@pytest.mark.long
def test_a_copy_that_its_owner_has_published_stays_public(site):
    site.set_public("shop")
    site.snapshot()
    site.run("restore dir shop --as copy")
    site.set_public("copy")
    site.run("restore dir shop --as copy")
    assert site.can_read("copy/private")


def test_a_file_that_was_made_private_stays_private(site):
    site.snapshot()
    site.owner("PUT", "/shop/shared?acl", b"", {"x-amz-acl": "private"})
    for name in ("shop", "copy"):
        said = site.run(f"restore dir shop --as {name} --public --overwrite --yes").stderr
        assert f"{name}/shared: Its ACL was restricted" in said
        assert not site.can_read(f"{name}/shared")
        assert site.can_read(f"{name}/shared", "app")


@pytest.mark.long
def test_an_interrupted_backup_has_recorded_its_revocations(site):
    site.admin("PUT", "/v1/webhooks/hook", {"url": URL})
    site.snapshot()
    site.set_grant("shop", "app", False)
    site.admin("DELETE", "/v1/webhooks/hook")

    def interrupt(route, body):
        if route == "listing":
            raise KeyboardInterrupt

    site.before = interrupt
    site.run("make dir", 1)
    new = Secured(site)
    assert "webhook hook is not restored" in new.run("restore dir").stderr
    assert URL.encode() not in new.admin("GET", "/v1/webhooks").body
    assert not new.can_read("shop/private", "app")


@pytest.mark.long
def test_a_revocation_during_the_restore_wins(site):
    site.snapshot()
    shutil.copytree("dir", "outdated")
    site.rotate("app", "second-secret")
    site.snapshot()
    new = Secured(site)
    new.run("restore outdated")
    new.before = lambda route, _: (
        route == "entries" and new.store.ask("admin", "DELETE", "/v1/keys/app")
    )
    assert "key app could not be updated" in new.run("restore dir", 1).stderr
    assert not new.can_read("shop/shared", "app", "second-secret")


@pytest.mark.long
def test_a_replaced_admin_token_is_reported_and_cannot_return(site):
    first, second = ({"token": letter * 40} for letter in "ab")
    for token in (first, second):
        site.admin("PUT", "/v1/token", token)
    site.snapshot()
    new = Secured(site)
    new.admin("PUT", "/v1/token", first)
    assert "dynamo token rotate" in new.run("restore dir", 1).stderr
    other = Secured(new)
    other.run("restore dir")
    assert other.store.ask("admin", "PUT", "/v1/token", first).status == 409


@pytest.mark.long
def test_an_open_cluster_and_a_bucket_that_became_public_are_reported(site):
    site.snapshot()
    assert "access: open" in Operator(Site(site.s3, 2)).run("restore dir --yes --json").stderr
    site.set_public("shop")
    assert "`public` is read instead of none" in site.run("restore dir").stderr


@pytest.mark.long
def test_the_first_key_still_owns_files_with_an_acl_in_a_bucket_without_an_owner():
    old = Operator(Site(None, 1, **WITH_KEYS))
    old.s3.cluster.pass_time(5)
    store = VariedStore(old.send, ADMIN)
    first = json.loads(store.do("admin", "GET", "/v1/keys").body)["keys"][0]["id"]
    store.do("admin", "POST", f"/v1/keys/{first}/rotate", {"secret": "known-secret"})
    store.tokens["first"] = f"{first}.known-secret"
    store.do("admin", "PUT", "/v1/buckets/orphan")
    store.do("first", "PUT", "/orphan/a", b"x", {"x-amz-acl": "public-read"})
    old.run("make dir")
    new = Operator(Site(old.s3, 2, **WITH_KEYS))
    new.run("restore dir")
    store.send = new.send
    assert store.ask("first", "GET", "/orphan/a?acl").status == 200


def random_policy(rng):
    found = []
    for _ in range(rng.randrange(1, 4)):
        resource = rng.choice(("ab/", "a*/", "*b/", "?b/", "*/"))
        resource += "".join(rng.choices("ab/*?", k=rng.randrange(3))) + rng.choice("*a")
        found.append(statement(rng.choice(("Allow", "Allow", "Deny")), resource, rng.choice("*k")))
        if rng.random() < 0.2:
            found[-1]["NotResource"] = found[-1].pop("Resource")
    return {"policy": statements.encode_statements(found)}


def verdicts(found, bucket):
    """Return -1 for a denial, 1 for a permission and 0 for neither, for various requests."""
    policy = found and parse_policy(found["policy"], bucket)
    questions = [
        PolicyRequest(key, "GetObject", f"{bucket}/{file}", lambda _: ())
        for key in ("k", None)
        for file in ("a", "b", "aa", "ba", "b/a", "ab/a", "a/b/a", "/a")
    ]
    return [
        {"deny": -1, "silent": 0, "allow": 1}[verdict_of(policy, q)] if policy else 0
        for q in questions
    ]


@pytest.mark.long
def test_a_renamed_policy_decides_the_same_and_an_intersection_allows_no_more():
    rng = Random(1)
    for _ in range(200):
        first, second = random_policy(rng), random_policy(rng)
        renamed = settings.settings_for_renamed_bucket(first, "ab", "ba", [])
        assert verdicts(renamed, "ba") == verdicts(first, "ab")
        common = settings.intersect_settings("ab", first, second)
        for found, *both in zip(*(verdicts(p, "ab") for p in (common, first, second)), strict=True):
            assert found <= min(both)
            assert (found < 0) == (min(both) < 0)


@pytest.mark.long
def test_an_observer_is_restored_unless_the_permission_was_removed_since(site):
    for key in ("app", "owner"):
        site.admin("PUT", f"/v1/keys/{key}/observe", {"observe": True})
    first = site.snapshot()
    site.admin("PUT", "/v1/keys/owner/observe", {"observe": False})
    site.s3.cluster.pass_time(2)
    site.snapshot()
    new = Secured(site)
    assert "its permission to observe" in new.run(f"restore dir --as-of {first}").stderr
    for key, status in (("app", 200), ("owner", 403)):
        headers = {"Authorization": f"Bearer {key}.{SECRET}"}
        assert new.send("GET", "/v1/cluster", b"", headers).status == status
