"""`--exclude` leaves a bucket out of one snapshot, and harms neither it nor its earlier copies."""

from pathlib import Path

import pytest

from dynamo.api.cluster import ClusterJson
from dynamo.cli.backup.status_line import describe_last_backup
from dynamo.kernel.rebalance.loss_recorder import LossRecorder
from dynamo.kernel.ring.source_evidence import SourceEvidence
from tests.features.backup.secured import Secured, statement
from tests.features.backup.test_create import LARGE, pass_days, pieces
from tests.features.backup.test_pruning import run_daily, snapshots
from tests.support.replies import build
from tests.support.s3 import BUCKET


@pytest.fixture
def site(old):
    """Return a cluster of which the bucket "cache" holds nearly all data."""
    old.s3.put("contract", b"signed")
    old.s3.make_bucket("cache")
    old.s3.put("large", LARGE, "cache")
    old.s3.put("small", b"small", "cache")
    return old


def status_line(operator) -> str:
    return describe_last_backup(
        build(ClusterJson, operator.s3.call("GET", "/v1/cluster")).last_backup
    )


def test_an_exclusion_is_named_everywhere_and_holds_for_one_run(site, new):
    result = site.run("make dir --exclude cache/ --exclude cache")
    assert "cache is excluded. No snapshot has it." in result.stderr
    assert "Saved 1 bucket, without cache: 1 file" in result.stderr
    last_column = [line.split()[-1] for line in site.run("ls dir").stdout.splitlines()]
    assert last_column == ["EXCLUDED", "cache"]
    assert "It excludes cache." in site.run("check dir").stderr
    assert status_line(site).endswith("ago, without cache.")
    assert new.counts("restore dir") == {"restored": 1, "excluded": ["cache"]}
    assert new.s3.ask("HEAD", "/cache").status == 404
    assert "No other snapshot has it." in new.run("restore dir cache", 3).stderr

    assert "excluded" not in site.counts("make dir")
    assert [s["excluded"] for s in site.counts("ls dir")["snapshots"]] == [["cache"], []]
    assert status_line(site).endswith(" ago.")
    assert new.counts("restore dir")["restored"] == 2


def test_the_status_counts_the_buckets_that_it_does_not_name(site):
    names = [f"team-{number}" for number in range(7)]
    for name in names:
        site.s3.make_bucket(name)
    site.run("make dir", 0, *(f"--exclude={name}" for name in names))
    assert status_line(site).endswith("team-3, team-4 and 2 more.")


def test_a_restore_names_the_newest_snapshot_with_the_bucket(site, new):
    early = site.counts("make dir --exclude cache")["time"]
    site.run("make dir")
    site.s3.put("later", b"later", "cache")
    site.run("make dir")
    result = site.run("make dir --exclude cache")
    assert "Warning" not in result.stderr
    assert "is kept until" in result.stderr
    messages = [
        new.run(words, status).stderr
        for words, status in (
            ("restore dir", 0),
            ("restore dir cache", 3),
            (f"restore dir cache/small --as-of {early}", 3),
        )
    ]
    assert all("was excluded from" in message for message in messages)
    (as_of,) = {message.partition("--as-of '")[2].partition("'")[0] for message in messages}
    assert "Restored 3 files" in new.run("restore dir cache --as-of", 0, as_of).stderr


@pytest.mark.parametrize("place", ["", "cache"])
def test_the_advice_for_an_earlier_time_does_not_lead_to_later_damage(site, new, place):
    site.run("make dir")
    before_damage = site.counts("make dir --exclude cache")["time"]
    site.s3.put("small", b"damaged", "cache")
    site.run("make dir")
    message = new.run(f"restore dir {place} --as-of {before_damage}", 3 * bool(place)).stderr
    new.run("restore dir cache --as-of", 0, message.partition("--as-of '")[2].partition("'")[0])
    assert new.s3.ask("GET", "/cache/small").body == b"small"


@pytest.mark.long
def test_a_restore_leaves_an_excluded_bucket_alone():
    site = Secured()
    for name in ("docs", "cache"):
        site.make_bucket(name)
    for key in ("former", "present"):
        site.make_key(key)
    site.set_grant("cache", "former")
    site.run("make dir")
    site.run("make dir --exclude cache")
    site.set_grant("cache", "former", is_granted=False)
    site.set_grant("cache", "present")
    site.set_policy("/cache?policy", statement("Deny", "cache/shared", "present"))
    site.set_public("cache")
    site.owner("PUT", "/cache/private", b"changed")
    site.owner("DELETE", "/cache/shared")

    def describe_cache():
        paths = ("", "/settings", "/keys")
        settings = [site.admin("GET", f"/v1/buckets/cache{path}") for path in paths]
        return [answer.body for answer in (*settings, site.owner("GET", "/cache"))]

    site.s3.cluster.pass_time(2.1)
    before = describe_cache()
    site.run("restore dir --overwrite --active --yes")
    assert describe_cache() == before


def test_a_revocation_during_an_exclusion_applies_to_the_earlier_copy():
    site = Secured()
    for name in ("docs", "cache"):
        site.make_bucket(name)
    site.make_key("former")
    site.set_grant("cache", "former")
    as_of = site.snapshot()
    site.set_grant("cache", "former", is_granted=False)
    site.run("make dir --exclude cache")
    new = Secured(site)
    new.run(f"restore dir --as-of {as_of}")
    assert new.can_read("cache/private", "owner")
    assert not new.can_read("cache/private", "former")


def test_the_last_snapshot_with_an_excluded_bucket_is_pruned_only_with_consent(site):
    run_daily(site, 1, "--keep 3d")
    run_daily(site, 3, "--exclude cache")
    assert "No other snapshot has cache." in site.run("prune dir --dry-run").stderr
    pass_days(site, 0.2)
    assert "needs confirmation" in site.run("make dir --exclude cache").stderr
    assert site.counts("ls dir")["snapshots"][0]["excluded"] == []
    result = site.counts("make dir --exclude cache --yes")
    assert result["warnings"][-1] == "The last snapshot with cache has been pruned."
    assert result["freed"] > len(LARGE)
    assert "intact" in site.run("check dir").stderr


@pytest.mark.parametrize("is_recreated", [False, True])
def test_the_last_snapshot_with_a_small_deleted_bucket_needs_consent_too(site, is_recreated):
    for name in ("small", "empty"):
        site.s3.make_bucket(name)
    site.s3.put("a", b"a", "small")
    run_daily(site, 1, "--keep 3d")
    for name in ("small", "empty"):
        site.s3.call("DELETE", f"/v1/buckets/{name}?purge=true", status=204)
        if is_recreated:
            site.s3.make_bucket(name)
    run_daily(site, 3)
    pass_days(site, 0.2)
    assert "No other snapshot has small." in site.run("make dir").stderr
    assert len(snapshots()) == 5


def test_nothing_is_pruned_unasked_while_the_cluster_reports_a_loss(site):
    run_daily(site, 4, "--keep 3d")
    buckets = site.s3.cluster.nodes[site.s3.names[0]].kernel.coordinator.buckets
    recorder = LossRecorder(buckets, SourceEvidence())
    recorder.begin()  # The only node has no other owner.
    site.s3.cluster.run(recorder.record())
    count = len(snapshots())
    pass_days(site, 0.2)
    assert "may be lost" in site.run("make dir").stderr
    assert len(snapshots()) == count + 1
    site.s3.call("POST", "/v1/cluster/accept-loss")
    assert site.counts("make dir")["pruned"]


@pytest.mark.long
def test_a_schedule_that_includes_a_bucket_now_and_then_prunes_unasked(site):
    for day in range(12):
        options = "--exclude cache" * bool(day % 3)
        assert "warnings" not in site.counts(f"make dir --keep 4d {options}")
        pass_days(site, 1)
    assert len(snapshots()) <= 7


def test_one_exclusion_does_not_get_past_the_guard_for_a_lost_bucket(site):
    run_daily(site, 1, "--keep 2d")
    site.s3.ask("DELETE", "/cache/large")
    run_daily(site, 3)
    assert "may be the last copy" in site.run("make dir --exclude cache").stderr


def test_a_bucket_that_is_included_again_continues_from_its_last_snapshot(site):
    site.run("make dir")
    site.run("make dir --exclude cache")
    assert "added" not in site.counts("make dir")
    assert not site.asked["records"]
    site.run("make dir --exclude cache")
    site.s3.ask("DELETE", "/cache/large")
    assert "1 of 2 files in cache" in site.run("make dir").stderr


@pytest.mark.parametrize(("first", "second"), [("--exclude cache", ""), ("", "--exclude cache")])
def test_a_resumed_run_follows_its_own_options(site, new, first, second):
    def interrupt(route, body):
        if route == "catalog" and site.asked[route] == 1:  # All buckets have been read.
            raise KeyboardInterrupt

    site.before = interrupt
    site.run(f"make dir {first}", 1)
    assert Path("dir/unfinished").exists()
    site.before = lambda route, body: None
    site.run(f"make dir {second}")
    assert new.counts("restore dir")["restored"] == (1 if second else 3)
    assert (pieces()[0].stat().st_size > len(LARGE)) == (not second)


def test_a_misspelled_name_and_a_snapshot_without_buckets_are_refused(site):
    assert "Did you mean 'cache'?" in site.run("make dir --exclude cahce", 3).stderr
    assert "every bucket" in site.run(f"make dir --exclude cache --exclude {BUCKET}", 2).stderr
    assert snapshots() == []


def test_deleting_an_excluded_bucket_stops_no_scheduled_job(site):
    site.run("make dir")
    site.s3.call("DELETE", "/v1/buckets/cache?purge=true", status=204)
    assert "the bucket cache" in site.counts("make dir --exclude cache")["warnings"][1]
    assert site.counts("make dir --exclude cache")["warnings"] == [
        "The excluded bucket cache no longer exists."
    ]


@pytest.mark.parametrize("subcommand", ["make", "restore", "ls", "check", "prune"])
def test_a_url_is_not_taken_for_a_directory(old, subcommand):
    assert "`dynamo mirror`" in old.run(f"{subcommand} s3://offsite", 2).stderr
    assert not Path("s3:").exists()
