"""Locks over S3, as clients see them."""

import itertools
from functools import partial

import pytest

from tests.support.s3 import request_of
from tests.support.versioned_s3 import FUTURE, SUSPENDED, Store


@pytest.fixture(scope="module")
def store() -> Store:
    return Store()


def lock_of(days: str) -> bytes:
    rule = f"<Rule><DefaultRetention><Mode>GOVERNANCE</Mode>{days}</DefaultRetention></Rule>"
    body = f"<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}"
    return f"<ObjectLockConfiguration>{body}</ObjectLockConfiguration>".encode()


def test_a_lock_keeps_versions_from_being_deleted(store: Store) -> None:
    bucket = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    suspended = store.ask("PUT", f"{bucket}?versioning", SUSPENDED)
    assert suspended.error == (409, "InvalidBucketState")
    assert store.ask("PUT", f"{bucket}?object-lock", lock_of("<Days>1</Days>")).status == 200
    governed = store.put(f"{bucket}/k")
    fixed = store.put(
        f"{bucket}/k",
        x_amz_object_lock_mode="COMPLIANCE",
        x_amz_object_lock_retain_until_date=FUTURE,
        x_amz_object_lock_legal_hold="ON",
    )
    shown = store.ask("HEAD", f"{bucket}/k").headers
    assert shown["x-amz-object-lock-mode"] == "COMPLIANCE"
    assert shown["x-amz-object-lock-retain-until-date"].startswith("2999-01-01")
    assert shown["x-amz-object-lock-legal-hold"] == "ON"
    bypass = {"x-amz-bypass-governance-retention": "true"}
    for version_id, headers, status in (
        (governed, {}, 403),
        (governed, bypass, 204),
        (fixed, bypass, 403),
    ):
        assert store.ask(
            "DELETE", f"{bucket}/k?versionId={version_id}", headers=headers
        ).status == (status)
    assert store.ask("DELETE", f"{bucket}/k").status == 204


def test_concurrent_lock_enable_and_versioning_suspend_rejects_one(store: Store) -> None:
    bucket = store.bucket()
    suspended = store.s3.begin_sending(request_of("PUT", f"{bucket}?versioning", SUSPENDED))
    allowed = store.ask("PUT", f"{bucket}?object-lock", lock_of("<Days>1</Days>"), at="n2")
    store.s3.cluster.until(partial(bool, suspended), "the other change is answered")
    assert sorted([suspended[0].status, allowed.status]) == [200, 409]


def test_a_bucket_with_locks_keeps_its_versions_although_somebody_suspended_that(
    store: Store,
) -> None:
    """A node of an earlier release takes no turn, so it may suspend versioning at the moment when
    a client allows locks."""
    bucket, cluster = store.bucket(), store.s3.cluster
    assert store.ask("PUT", f"{bucket}?object-lock", lock_of("<Days>1</Days>")).status == 200
    coordinator = cluster.nodes["n2"].coordinator
    cluster.run(coordinator.change_documents(bucket[1:], lambda _: {"versioning": "Suspended"}))
    locked = store.put(f"{bucket}/k", b"locked")
    store.put(f"{bucket}/k", b"newer")
    assert store.ask("GET", f"{bucket}/k?versionId={locked}").body == b"locked"
    assert store.ask("GET", f"{bucket}?versioning").text("Status") == "Enabled"


def test_a_lock_that_was_acknowledged_holds_although_a_delete_was_in_flight(store: Store) -> None:
    """The delete has checked the version before it was locked, and deletes it afterwards.

    The lock may also be refused, because the version or its chunks are gone.
    """
    bucket = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    locks = {
        "legal-hold": b"<LegalHold><Status>ON</Status></LegalHold>",
        "retention": b"<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>%s</RetainUntilDate>"
        b"</Retention>" % FUTURE.encode(),
    }
    outcomes = set()
    for number, name, size in itertools.product(range(10), locks, (1, 1000, 70_000)):
        path, body = f"{bucket}/{name}{number}-{size}", bytes([number]) * size
        version = f"versionId={store.put(path, body)}"
        deleted = store.s3.begin_sending(request_of("DELETE", f"{path}?{version}"))
        store.s3.cluster.pass_time(number * 0.0005)
        locked = store.ask("PUT", f"{path}?{name}&{version}", locks[name], at="n2")
        store.s3.cluster.until(partial(bool, deleted), "the delete is answered")
        outcomes.add((deleted[0].status, locked.status))
        if locked.status == 200:
            for at in store.s3.cluster.names:
                assert store.ask("GET", f"{path}?{version}", at=at).body == body
            assert store.ask("DELETE", f"{path}?{version}").status == 403
    assert {(403, 200), (204, 404)} <= outcomes


def test_the_retention_of_an_object_is_read_and_changed(store: Store) -> None:
    bucket = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    path = f"{bucket}/k"
    store.put(path)
    missing = (404, "NoSuchObjectLockConfiguration")
    assert store.ask("GET", f"{path}?retention").error == missing
    assert store.ask("GET", f"{path}?legal-hold").error == missing
    body = (
        f"<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{FUTURE}</RetainUntilDate></Retention>"
    )
    assert store.ask("PUT", f"{path}?retention", body.encode()).status == 200
    assert store.ask("GET", f"{path}?retention").text("Mode") == "COMPLIANCE"
    for text, error in (
        (body.replace("2999", "2998"), (403, "AccessDenied")),
        (body.replace("2999", "1999"), (400, "InvalidArgument")),
        (body.replace("COMPLIANCE", "x"), (400, "MalformedXML")),
        ("<Retention/>", (403, "AccessDenied")),
    ):
        assert store.ask("PUT", f"{path}?retention", text.encode()).error == error
    for status in ("ON", "OFF"):
        hold = f"<LegalHold><Status>{status}</Status></LegalHold>".encode()
        assert store.ask("PUT", f"{path}?legal-hold", hold).status == 200
        assert store.ask("GET", f"{path}?legal-hold").text("Status") == status


def test_a_weaker_retention_never_replaces_one_that_its_client_has_not_seen(store: Store) -> None:
    """Both clients change the retention at the same time, and both are allowed to."""
    bucket = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    form = "<Retention><Mode>%s</Mode><RetainUntilDate>%s</RetainUntilDate></Retention>"
    weak = (form % ("GOVERNANCE", "2998-01-01T00:00:00Z")).encode()
    strong = (form % ("COMPLIANCE", FUTURE)).encode()
    outcomes = set()
    for number in range(40):
        path = f"{bucket}/k{number}"
        store.put(path)
        weakened = store.s3.begin_sending(request_of("PUT", f"{path}?retention", weak))
        store.s3.cluster.pass_time(number * 0.0002)
        strengthened = store.ask("PUT", f"{path}?retention", strong, at="n2").status
        store.s3.cluster.until(partial(bool, weakened), "the other change is answered")
        outcomes.add((weakened[0].status, strengthened))
        if strengthened == 200:
            shown = store.ask("GET", f"{path}?retention", at="n3")
            assert shown.text("Mode") == "COMPLIANCE"
            longer = strong.replace(b"2999", b"3000")
            assert store.ask("PUT", f"{path}?retention", longer).status == 200
            shown = store.ask("GET", f"{path}?retention", at="n3")
            assert (shown.text("RetainUntilDate") or "").startswith("3000-")
    assert (200, 200) in outcomes


def test_locks_need_a_bucket_that_allows_them(store: Store) -> None:
    plain = store.bucket(b"")
    missing = store.ask("GET", f"{plain}?object-lock")
    assert missing.error == (404, "ObjectLockConfigurationNotFoundError")
    assert store.ask("PUT", f"{plain}?object-lock", lock_of("<Days>1</Days>")).status == 409
    held = store.ask("PUT", f"{plain}/k", b"", {"x-amz-object-lock-legal-hold": "ON"})
    assert held.error == (400, "InvalidRequest")
    bucket = store.bucket()
    for period, error in (
        ("<Days>0</Days>", (400, "InvalidRetentionPeriod")),
        ("<Years>-1</Years>", (400, "InvalidRetentionPeriod")),
        ("<Days>1</Days><Years>1</Years>", (400, "MalformedXML")),
        ("<Days>x</Days>", (400, "MalformedXML")),
    ):
        assert store.ask("PUT", f"{bucket}?object-lock", lock_of(period)).error == error
    assert store.ask("PUT", f"{bucket}?object-lock", lock_of("<Days>1</Days>")).status == 200
