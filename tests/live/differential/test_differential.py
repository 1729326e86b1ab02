"""Programs of the last release get the same results from this one."""

import json
import os
import tomllib
from functools import partial
from pathlib import Path

import attrs
import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.live.differential import corrections
from tests.live.differential.commands import run_commands
from tests.live.differential.file_commands import run_file_commands
from tests.live.differential.jobs import run_jobs
from tests.live.differential.logins import run_claims, run_tokens
from tests.live.differential.metrics import read_metrics
from tests.live.differential.node import SEED, Node
from tests.live.differential.outcomes import (
    AT_LIMIT,
    Outcome,
    find_differences,
    find_regressions,
    flatten,
)
from tests.live.differential.packages import read_packages
from tests.live.differential.policies import run_policies
from tests.live.differential.requests import run_requests
from tests.live.differential.restores import run_restores
from tests.live.differential.settings import run_settings
from tests.live.test_upgrade_storage import running
from tests.support.processes import ASK_S, ROOT, Cluster, gather
from tests.support.random_seeds import limit_seeds, repetition
from tests.support.releases import LAST, RELEASES, run_python

pytestmark = [pytest.mark.live, pytest.mark.long]

CANDIDATE = "candidate"
EXCEPTIONS = tomllib.loads(Path(__file__).with_name("exceptions.toml").read_text())
GENERATORS = {
    "policies": run_policies,
    "claims": run_claims,
    "tokens": run_tokens,
    "files": run_file_commands,
}


def find_build(name):
    """Return the release with this version or commit, or else any commit."""
    known = (each for each in RELEASES if each.name == name or each.commit.startswith(name))
    return next(known, attrs.evolve(LAST, name=name, commit=name))


BASELINES = [find_build(os.environ["BASELINE"])] if os.environ.get("BASELINE") else [LAST]
COMPARED = [release.name for release in BASELINES]
each_baseline = pytest.mark.parametrize("baseline", COMPARED)


@pytest.fixture(scope="module")
def builds():
    """Return the folder with the code of each build."""
    found = {release.name: release.code for release in BASELINES} | {CANDIDATE: ROOT}
    if name := os.environ.get("CANDIDATE"):
        found[CANDIDATE] = find_build(name).code
    return found


async def run_on_nodes(run, baseline, builds, tmp_path_factory):
    pair = (baseline, CANDIDATE)
    nodes = {name: Node(builds[name], tmp_path_factory.mktemp("node")) for name in pair}

    async def record(node):
        await node.cluster.start()
        return await deferToThread(run, node)

    try:
        outcomes = await gather(map(record, nodes.values()))
        assert nodes[CANDIDATE].cluster.tracebacks() == ""
    finally:
        for node in nodes.values():
            await node.cluster.close()
    return dict(zip(nodes, outcomes, strict=True))


def check(kind, outcomes, compare=find_regressions):
    found = []
    for release in sorted(outcomes.keys() - {CANDIDATE}):
        exceptions = [each for each in EXCEPTIONS.get(kind, ()) if release in each["releases"]]
        old = outcomes[release]
        print(f"{release}: {sum(each.succeeded for each in old.values())} of {len(old)} succeeded")
        differences = compare(old, outcomes[CANDIDATE], exceptions)
        found += [f"since {release}: {line}" for line in differences]
    if found:
        pytest.fail("\n".join(found), pytrace=False)


@each_baseline
@pytest_twisted.ensureDeferred
async def test_requests_keep_their_effect(baseline, builds, tmp_path_factory):
    check("requests", await run_on_nodes(run_requests, baseline, builds, tmp_path_factory))


@each_baseline
@pytest_twisted.ensureDeferred
async def test_commands_keep_their_effect(baseline, builds, tmp_path_factory):
    outcomes = await run_on_nodes(run_commands, baseline, builds, tmp_path_factory)
    for command, outcome in outcomes[CANDIDATE].items():
        assert any(each[command].succeeded for each in outcomes.values()), (command, outcome.error)
    check("commands", outcomes)


@each_baseline
@pytest_twisted.ensureDeferred
async def test_metrics_keep_their_names_and_labels(baseline, builds, tmp_path_factory):
    check("metrics", await run_on_nodes(read_metrics, baseline, builds, tmp_path_factory))


def run_programs(code, urls, home):
    script = Path(__file__).with_name("client_programs.py")
    results = json.loads(run_python(code, str(script), *urls, XDG_CONFIG_HOME=str(home)))
    return {
        name: Outcome(False, 1, error=result["error"])
        if "error" in result
        else Outcome(True, 0, dict(flatten(result)))
        for name, result in results.items()
    }


@pytest_twisted.ensureDeferred
async def test_programs_keep_their_effect_with_the_client_of_each_build(builds, tmp_path):
    settings = {"cluster": {"partitions": 8}, "limits": {"request_timeout": ASK_S}}
    async with running(Cluster(tmp_path, settings=settings), builds[CANDIDATE]) as cluster:
        urls = [node.url for node in cluster.nodes.values()]
        outcomes = {
            name: await deferToThread(run_programs, code, urls, tmp_path)
            for name, code in builds.items()
        }
    # The first step of the changelog: the old client sends no `Dynamo-Manage`.
    assert outcomes[CANDIDATE].pop("delete_a_bucket").succeeded
    for release in COMPARED:
        assert "Dynamo-Manage" in outcomes[release].pop("delete_a_bucket").error
    for program in outcomes[CANDIDATE]:
        earlier = [outcomes[release][program] for release in COMPARED]
        assert any(outcome.succeeded for outcome in earlier), earlier
    check("programs", outcomes)


def test_settings_keep_their_effect(builds, tmp_path):
    releases = [builds[name] for name in COMPARED]
    check("settings", {name: run_settings(builds[name], tmp_path, releases) for name in builds})


@pytest.mark.parametrize("kind", ["packages", *map(repetition, GENERATORS)])
@pytest_twisted.ensureDeferred
async def test_results_are_identical(kind, builds, tmp_path_factory):
    if kind in GENERATORS:
        outcomes = await run_on_nodes(GENERATORS[kind], COMPARED[-1], builds, tmp_path_factory)
    else:
        outcomes = {name: read_packages(builds[name]) for name in (COMPARED[-1], CANDIDATE)}
    check(kind, outcomes, find_differences)


def list_seeds(count, in_ci):
    """Each `DIFFERENTIAL_SEED` has its own range."""
    return limit_seeds(range((SEED - 1) * count + 1, SEED * count + 1), in_ci)


async def check_seeded(run, listed, builds, tmp_path_factory):
    release = COMPARED[-1]
    outcomes = await run_on_nodes(run, release, builds, tmp_path_factory)
    permitted = listed if release == corrections.RELEASE else ()
    if found := [*corrections.find_uncorrected(outcomes[release], outcomes[CANDIDATE], permitted)]:
        pytest.fail("\n".join(found), pytrace=False)
    return outcomes[release]


@pytest.mark.parametrize("seed", list_seeds(40, in_ci=4))
@pytest_twisted.ensureDeferred
async def test_seeded_jobs_keep_their_results(seed, builds, tmp_path_factory):
    run = partial(run_jobs, seed)
    old = await check_seeded(run, corrections.JOB_CORRECTIONS, builds, tmp_path_factory)
    assert {each.succeeded for each in old.values() if each.facts} == {True, False}


@pytest.mark.parametrize("seed", list_seeds(6, in_ci=1))
@pytest_twisted.ensureDeferred
async def test_seeded_restores_keep_their_results(seed, builds, tmp_path_factory):
    run = partial(run_restores, seed)
    await check_seeded(run, corrections.RESTORE_CORRECTIONS, builds, tmp_path_factory)


def test_the_corrections_are_those_of_the_last_release():
    assert LAST.name == corrections.RELEASE, "Remove the corrections of the earlier release."


def test_each_exception_names_a_compared_release_and_a_wrong_result():
    kinds = {"requests", "commands", "programs", "settings", "packages", "metrics", *GENERATORS}
    assert EXCEPTIONS.keys() <= kinds
    for each in (each for listed in EXCEPTIONS.values() for each in listed):
        assert each.keys() == {"releases", "wrong_result", "cases", "changes"}
        assert all(each.values())
        assert set(each["releases"]) == {LAST.name}


def is_reported_by(compare, before, now, changes):
    exceptions = [{"cases": ["ca.*"], "changes": changes}]
    return bool(compare({"case": before}, {"case": now}, exceptions))


@pytest.mark.parametrize(
    ("now", "changes", "is_reported"),
    [
        (Outcome(True, 200, {"/size": 1, "/added": 2}), [], False),
        (Outcome(True, 200), [], True),
        (Outcome(True, 200, {"/size": 2}), [], True),
        (Outcome(True, 200, {"/size": 2}), ["/size.*"], False),
        (Outcome(True, 200, {"/size": 2}), ["/size.*", "/other.*"], True),
        (Outcome(True, 200, {"/size": 1}), ["/size.*"], True),
        (Outcome(False, 501), [], True),
        (Outcome(False, 501), ["status: 200 -> 501"], False),
        (Outcome(False, 500), ["status: 200 -> 501"], True),
    ],
)
def test_an_exception_must_match_a_difference(now, changes, is_reported):
    before = Outcome(True, 200, {"/size": 1})
    assert is_reported_by(find_regressions, before, now, changes) == is_reported


@pytest.mark.parametrize(
    ("now", "changes", "is_reported"),
    [
        (Outcome(False, 4, {"size": 1}), [], False),
        (Outcome(False, 4, {"size": AT_LIMIT}), [], False),
        (Outcome(False, 4, {"size": 1, "added": 2}), [], True),
        (Outcome(True, 0, {"size": 1}), [], True),
        (Outcome(True, 0, {"size": 1}), ["status: 4 -> 0"], False),
        (Outcome(True, 0, {"size": 2}), ["status: 4 -> 0"], True),
    ],
)
def test_a_changed_refusal_is_a_difference_but_no_regression(now, changes, is_reported):
    before = Outcome(False, 4, {"size": 1})
    assert is_reported_by(find_differences, before, now, changes) == is_reported
    assert not is_reported_by(find_regressions, before, now, [])
