"""`dynamo merge` shows what it will replace, and changes nothing until the operator agrees."""

import json

import attrs
import pytest

from dynamo.features.merge_conflicts.effects import list_effects
from dynamo.kernel.membership.merging.encounter import Encounter
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.entries import (
    ADMIN,
    FIRST_KEY_ENTRY,
    RESTRICTED_KEY,
    TRUST_PREFIX,
    permissions_prefix,
)
from dynamo.kernel.model.merging.store_meeting import judge_meeting
from dynamo.kernel.model.merging.table_merge import plan_table_merge
from dynamo.kernel.wire.protocol import OLDEST
from tests.kernel.model.test_merge_conflicts import create
from tests.kernel.model.test_store_meeting import APP, OTHER, OWNER_GRANT, REAL, entry, make_store
from tests.support.bucket_tables import INTERIM_MS, KEY, NOW_MS, REAL_MS, play
from tests.support.s3 import WITH_KEYS
from tests.support.s3_commands import CommandedS3Cluster


def describe(kept_states, other_states):
    merge = judge_meeting(make_store(REAL, kept_states), make_store(OTHER, other_states), REAL)
    return " ".join(list_effects(merge, plan_table_merge(merge, NOW_MS, 3), "n1", "n4"))


@pytest.mark.parametrize(
    ("kept", "other", "phrase"),
    [
        (create(REAL_MS), create(INTERIM_MS), "the later write may replace the other."),
        (create(REAL_MS), create(INTERIM_MS), "deleted on n4 may likewise erase that of n1"),
        (create(REAL_MS), play("b", "cd", INTERIM_MS), "n4 has deleted it, but those files may"),
        (play("b", "cp", REAL_MS), create(INTERIM_MS), "exists again, with the files and settings"),
        (play("b", "cp", REAL_MS), play("b", "cp", INTERIM_MS), "both have deleted it."),
        (create(REAL_MS), create(INTERIM_MS, public="read"), "those of n1 stay: public."),
        (create(REAL_MS, public="read", lifecycle="a"), create(1), "then become public and expire"),
        (create(REAL_MS, conflicts="latest"), create(1), "can then lose their siblings"),
        (create(REAL_MS), create(1, versioning="Enabled"), "versioning is suspended"),
        (create(REAL_MS), create(1, **{"object-lock": "on"}), "Its locks hold"),
    ],
)
def test_each_consequence_for_a_bucket_is_named(kept, other, phrase):
    assert phrase in describe([kept], [other])


def test_each_credential_that_ends_is_named():
    grant = permissions_prefix(create(1).bucket_id) + "app/read/"
    contents = {KEY: b"", APP: RESTRICTED_KEY, ADMIN: b"1", FIRST_KEY_ENTRY: b"app"}
    names = (*contents, OWNER_GRANT, grant, TRUST_PREFIX + "7")
    other = [entry(name, INTERIM_MS, contents.get(name, b"")) for name in names]
    text = describe([create(REAL_MS), entry(KEY, REAL_MS)], [create(INTERIM_MS), *other])
    for phrase in (
        "access key 'root' of n4 is replaced by that of n1",
        "access key 'app' of n4 is revoked",
        "admin token of n4 stops working",
        "Give the nodes of n4 the cluster.admin_token",
        "first key of n4 no longer owns",
        "'root' of n4 loses its owner grant for all buckets",
        "'app' of n4 loses its read grant for 'b'",
        "trust rule '7' of n4 is removed",
    ):
        assert phrase in text


def add_used_node(store, name, **options):
    cluster = store.cluster
    settings = WITH_KEYS | {"cluster": WITH_KEYS["cluster"] | options.pop("cluster", {})} | options
    node = cluster.start(name, **settings)
    cluster.until(lambda: node.view.joined, "it serves")
    cluster.run(node.coordinator.create_bucket("docs", BucketProperties(public="read")))
    node = cluster.start(name, "n1", **settings)
    meetings = cluster.nodes["n1"].view.meetings
    cluster.until(lambda: cluster.address(name) in meetings.list_refused(), "it is refused")
    return node


@pytest.fixture
def store():
    store = CommandedS3Cluster(1)
    store.cluster.run(store.cluster.up[0].coordinator.create_bucket("docs", BucketProperties(n=1)))
    return store


def test_nothing_changes_before_the_operator_has_agreed(store):
    assert "No running store collides" in store.dynamo("merge").output
    newcomer = add_used_node(store, "n4")
    assert "dynamo merge\n" in store.dynamo("doctor").output
    assert "  dynamo merge --keep n1\n  dynamo merge --keep n4\n" in store.succeed("merge").output
    assert "credentials of n4 stay" in store.succeed("merge --keep n4 --dry-run").output
    assert json.loads(store.succeed("merge --json").stdout)["other_hosts"] == ["n4"]
    assert "Keep either n1 or n4" in store.dynamo("merge --keep n5 --yes").output
    unconfirmed = store.dynamo("merge --keep n1")
    assert (unconfirmed.exit_code, "add --yes" in unconfirmed.output) == (2, True)
    assert newcomer.buckets.get("docs").properties.public == "read"
    assert "those of n1 stay: n, public" in store.succeed("merge --keep n1 --yes").output
    store.cluster.until(store.cluster.whole, "the stores have merged")
    assert newcomer.buckets.get("docs").properties.public is None


def test_a_node_outside_its_ring_names_its_own_store(store, monkeypatch):
    """n1 and n3 have yet to join the ring of n2. The other store has run on all three machines."""
    newcomer = add_used_node(store, "n4")
    meetings = type(store.cluster.nodes["n1"].view.meetings)
    read_stores = meetings.read_stores

    def with_ring(party, names, joining=()):
        ring = attrs.evolve(party.store, names=frozenset(names))
        return attrs.evolve(party, store=ring, running_hosts=party.running_hosts.union(joining))

    async def read_changed_stores(*arguments):
        parties = await read_stores(*arguments)
        return Encounter(
            *(
                with_ring(party, ["n2"], joining=["n3"])
                if party.running_hosts == {"n1"}
                else with_ring(party, ["n1", "n2", "n3", "n4"])
                for party in parties
            )
        )

    monkeypatch.setattr(meetings, "read_stores", read_changed_stores)
    assert "  dynamo merge --keep n1\n  dynamo merge --keep n4\n" in store.succeed("merge").output
    for name in ("n2", "n3"):
        assert "Keep either n1 or n4" in store.dynamo(f"merge --keep {name} --yes").output
    output = store.succeed("merge --keep n1 --yes").output
    assert "credentials of n2 stay.\nn1 runs in that store" in output
    assert "those of n1 stay: n, public" in output
    store.cluster.until(store.cluster.whole, "the stores have merged")
    assert newcomer.buckets.get("docs").properties.public is None


def test_stores_with_the_same_hosts_are_told_apart_by_a_running_one(store, monkeypatch):
    add_used_node(store, "n4")
    meetings = type(store.cluster.nodes["n1"].view.meetings)
    read_stores = meetings.read_stores

    async def read_changed_stores(*arguments):
        ring = {"names": frozenset(["n1", "n4"]), "hosts": frozenset([1, 4])}
        parties = await read_stores(*arguments)
        return Encounter(*(attrs.evolve(p, store=attrs.evolve(p.store, **ring)) for p in parties))

    monkeypatch.setattr(meetings, "read_stores", read_changed_stores)
    first, second = (f"n1 and n4 (where {host} runs)" for host in ("n1", "n4"))
    preview = store.succeed("merge --keep n4 --dry-run").output
    assert f"The store of {first} collides with that of {second}." in preview
    assert f"\nThe store of {first} is " in preview
    assert f"\nThe store of {second} is " in preview
    assert f"credentials of {second} stay." in preview


def test_the_status_of_the_refused_node_names_the_ways_out():
    store = CommandedS3Cluster(1, bootstrap={"buckets": ["docs"]})
    cluster = store.cluster
    settings = WITH_KEYS | {"bootstrap": {"buckets": ["docs"]}}
    cluster.run(cluster.up[0].coordinator.create_bucket("both", BucketProperties(n=1)))
    real = cluster.start("n2", **settings)
    cluster.until(lambda: real.view.joined, "it serves")
    cluster.run(real.coordinator.create_bucket("both", BucketProperties(n=2)))
    newcomer = cluster.start("n1", "n2", **settings)
    cluster.until(newcomer.view.meetings.list_refused, "it is refused")
    store.rest("GET", "/healthz")  # This discards the connection to the former process.
    status = store.dynamo("status")
    assert (status.exit_code, "dynamo merge\n" in status.output) == (10, True)
    assert status.output.count("has about 0 files. Its buckets: 'both' and 'docs'.") == 2
    assert "What to do:\n  Keep both stores" in status.output
    assert "bootstrap" not in store.dynamo("doctor").output


def test_one_of_several_stores_is_chosen_by_its_address(store):
    for name in ("n4", "n5"):
        add_used_node(store, name)
    address = store.cluster.address("n5")
    assert address in store.dynamo("merge --keep n1 --yes").output
    options = f"--with {address} --node n1.test:8001"
    preview = store.succeed(f"merge {options}").output
    assert "that of n5" in preview
    assert f"  dynamo merge --keep n1 {options}\n  dynamo merge --keep n5 {options}\n" in preview
    assert "No running store at" in store.dynamo("merge --with 10.0.0.9:7000").output


def test_a_store_whose_release_is_too_old_stays_apart_until_its_upgrade(store):
    add_used_node(store, "n4", speaks=(1, OLDEST - 1))
    table = store.cluster.nodes["n1"].buckets
    store.cluster.pass_time(5)
    digest = table.digest()
    for command in ("merge", "merge --keep n1 --yes", "doctor"):
        result = store.dynamo(command)
        assert result.exit_code != 0
        assert "n4 runs release 0.14, which is too old" in " ".join(result.output.split())
    assert table.digest() == digest
    assert store.cluster.nodes["n1"].view.joined
    store.cluster.start("n4", "n1", **WITH_KEYS)
    store.cluster.pass_time(10)
    store.succeed("merge --keep n1 --yes")
    store.cluster.until(store.cluster.whole, "n4 has joined")


def test_a_merge_that_cannot_work_is_refused(store):
    add_used_node(store, "n4", cluster={"partitions": 2})
    reason = "differ in cluster.partitions"
    table = store.cluster.nodes["n1"].buckets
    store.cluster.pass_time(5)
    digest = table.digest()
    assert reason in store.dynamo("merge --keep n1 --yes").output
    preview = store.succeed("merge").output
    assert (reason in preview, "--keep" in preview) == (True, False)
    assert preview.count("Its buckets: 'docs'.") == 2
    assert table.digest() == digest
