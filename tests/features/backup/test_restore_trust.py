"""A restore brings back issuers and trust rules, but none that was removed."""

import json
import shutil
from urllib.parse import urlencode

import pytest

from dynamo.features.backup.permissions import table
from tests.features.backup.secured import Secured
from tests.features.identity.sts_store import FORM
from tests.support.issuer import URL, key_set, make_token

pytestmark = pytest.mark.long
REMOVALS = pytest.mark.parametrize("removed", ["trust-rules/{}", "issuers/idp", "keys/app"])


def add_issuer(site, key=1):
    body = {"url": URL, "audiences": ["store"], "keys": json.dumps(key_set(key))}
    site.admin("PUT", "/v1/issuers/idp", body)


def trust(site, key_id):
    body = {"issuer": "idp", "key_id": key_id, "claims": {"sub": "ann"}}
    return json.loads(site.admin("POST", "/v1/trust-rules", body).body)["id"]


def log_in(site, role="app", key=1, **claims):
    form = {
        "Action": "AssumeRoleWithWebIdentity",
        "RoleArn": f"arn:aws:iam::000000000000:role/{role}",
        "WebIdentityToken": make_token(site.s3.cluster, key, **claims),
    }
    return site.send("POST", "/", urlencode(form).encode(), {"Content-Type": FORM})


def can_log_in(site, role="app", key=1):
    return log_in(site, role, key).status == 200


@pytest.fixture
def site():
    site = Secured()
    site.make_bucket("shop")
    site.make_key("app")
    add_issuer(site)
    site.rule = trust(site, "app")
    return site


def test_trust_survives_two_restores(site):
    trust(site, "root")
    for _ in range(2):
        site.snapshot()
        site = Secured(site)
        site.run("restore dir --dry-run")
        site.run("restore dir shop")
        assert not can_log_in(site, "root")
        for summary in ("1 issuer and 2 trust rules.", "Restored no file."):
            report = site.run("restore dir").stderr
            assert summary in report
            assert "Warning" not in report
        assert can_log_in(site)
        assert can_log_in(site, "root")


@REMOVALS
@pytest.mark.parametrize("is_recreated", [False, True])
def test_an_older_snapshot_revives_nothing(site, removed, is_recreated):
    first = site.snapshot()
    site.admin("DELETE", f"/v1/{removed.format(site.rule)}")
    if is_recreated:
        add_issuer(site)
        site.make_key("app")
    site.run("restore dir")
    assert not can_log_in(site)
    site.s3.cluster.pass_time(2)
    site.snapshot()
    new = Secured(site)
    assert f"rule {site.rule} is not restored" in new.run(f"restore dir --as-of {first}").stderr
    assert not can_log_in(new)
    new.run("restore dir")
    assert not can_log_in(new)


@REMOVALS
def test_a_later_restore_applies_a_removal_that_an_outdated_backup_cannot_undo(site, removed):
    site.snapshot()
    shutil.copytree("dir", "outdated")
    site.admin("DELETE", f"/v1/{removed.format(site.rule)}")
    site.snapshot()
    new = Secured(site)
    new.run("restore outdated")
    assert can_log_in(new)
    new.run("restore dir")
    assert not can_log_in(new)
    new.run("restore outdated --yes")
    assert not can_log_in(new)


def test_a_rule_that_was_added_again_is_restored(site):
    site.snapshot()
    new = Secured(site)
    new.run("restore dir")
    site.admin("DELETE", f"/v1/trust-rules/{site.rule}")
    trust(site, "app")
    site.snapshot()
    new.run("restore dir")
    assert can_log_in(new)


def test_a_withdrawn_signing_key_stays_withdrawn(site):
    first = site.snapshot()
    standby = Secured(site)
    standby.run("restore dir")
    site.s3.cluster.pass_time(2)
    add_issuer(site, key=2)
    site.snapshot()
    for target in (standby, Secured(standby)):
        target.run(f"restore dir --as-of {first}")
        assert [can_log_in(target, key=key) for key in (1, 2)] == [False, True]


def test_another_key_with_the_same_id_gets_no_rule(site):
    site.snapshot()
    new = Secured(site)
    new.make_key("app", "another-secret")
    assert "lacks its saved issuer or access key" in new.run("restore dir", 1).stderr
    assert not can_log_in(new)


def test_a_logout_is_restored_and_never_made_older(site):
    first = site.snapshot()
    site.s3.cluster.pass_time(2)
    site.admin("POST", "/v1/issuers/idp/logout", {"subject": "ann"})
    logout_s = site.s3.cluster.wall_ms() // 1000
    site.snapshot()
    new = Secured(site)
    new.run(f"restore dir --as-of {first}")
    assert b"logged out" in log_in(new, iat=logout_s).body
    assert log_in(new, iat=logout_s + 61).status == 200
    buckets = new.s3.cluster.up[0].features.access.keys.buckets

    def read_logouts():
        return table.read_permissions(list(buckets.table.states.values()), buckets.table).logouts

    before = read_logouts()
    new.s3.cluster.run(table.PermissionChangeApplier(buckets).record_logout(min(before), 1))
    new.run("restore dir")
    assert read_logouts() == before


def test_no_session_is_valid_in_a_new_cluster(site):
    def can_read(cluster, session):
        headers = {"Authorization": f"Bearer {session}"}
        return cluster.send("GET", "/shop/private", b"", headers).status == 200

    site.set_grant("shop", "app")
    sessions = []
    for _ in range(3):
        site.admin("DELETE", f"/v1/trust-rules/{site.rule}")
        trust(site, "app")
        credentials = log_in(site).texts("*/Credentials/*")
        sessions.append(".".join(credentials[:3]))
    assert [can_read(site, each) for each in sessions] == [False, False, True]
    site.snapshot()
    site.admin("POST", "/v1/issuers/idp/logout", {"subject": "ann"})
    new = Secured(site)
    new.run("restore dir")
    assert not any(can_read(new, each) for each in sessions)
    assert can_read(new, ".".join(log_in(new).texts("*/Credentials/*")[:3]))
