"""What succeeded with the last two releases succeeds with the same effect."""

from __future__ import annotations

import json
import os
import tomllib
from pathlib import Path

import attrs
import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.live.differential.commands import run_commands
from tests.live.differential.node import Node
from tests.live.differential.outcomes import Outcome, find_regressions, flatten
from tests.live.differential.requests import run_requests
from tests.live.differential.settings import run_settings
from tests.live.test_upgrade_storage import running
from tests.support.processes import ASK_S, ROOT, Cluster, gather
from tests.support.releases import RECENT, run_python

pytestmark = [pytest.mark.live, pytest.mark.long]

COMPARED = [release.name for release in RECENT]
CANDIDATE = "candidate"
EXCEPTIONS = tomllib.loads(Path(__file__).with_name("exceptions.toml").read_text())


@pytest.fixture(scope="module")
def builds():
    """Return the folder with the code of each build."""
    found = {release.name: release.code for release in RECENT} | {CANDIDATE: ROOT}
    if commit := os.environ.get("CANDIDATE"):
        found[CANDIDATE] = attrs.evolve(RECENT[-1], name=CANDIDATE, commit=commit).code
    return found


async def run_on_nodes(run, builds, tmp_path_factory):
    nodes = {name: Node(code, tmp_path_factory.mktemp("node")) for name, code in builds.items()}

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


def check(kind, outcomes):
    found = []
    for release in COMPARED:
        listed = [each for each in EXCEPTIONS.get(kind, ()) if each["release"] == release]
        exceptions = {case: each for each in listed for case in each["cases"]}
        old = outcomes[release]
        print(f"{release}: {sum(each.succeeded for each in old.values())} of {len(old)} succeeded")
        regressions = find_regressions(old, outcomes[CANDIDATE], exceptions)
        found += [f"since {release}: {line}" for line in regressions]
    if found:
        pytest.fail("\n".join(found), pytrace=False)


@pytest_twisted.ensureDeferred
async def test_requests_keep_their_effect(builds, tmp_path_factory):
    check("requests", await run_on_nodes(run_requests, builds, tmp_path_factory))


@pytest_twisted.ensureDeferred
async def test_commands_keep_their_effect(builds, tmp_path_factory):
    outcomes = await run_on_nodes(run_commands, builds, tmp_path_factory)
    for command, outcome in outcomes[CANDIDATE].items():
        assert any(each[command].succeeded for each in outcomes.values()), (command, outcome.error)
    check("commands", outcomes)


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
    for program in outcomes[CANDIDATE]:
        earlier = [outcomes[release][program] for release in COMPARED]
        assert any(outcome.succeeded for outcome in earlier), earlier
    check("programs", outcomes)


def test_settings_keep_their_effect(builds, tmp_path):
    releases = [builds[name] for name in COMPARED]
    check("settings", {name: run_settings(builds[name], tmp_path, releases) for name in builds})


def test_each_exception_names_a_compared_release_and_a_wrong_result():
    assert EXCEPTIONS.keys() <= {"requests", "commands", "programs", "settings"}
    for each in (each for listed in EXCEPTIONS.values() for each in listed):
        assert each["release"] in COMPARED
        assert each["wrong_result"]


@pytest.mark.parametrize(
    ("now", "exception", "is_reported"),
    [
        (Outcome(True, 200, {"/size": 1, "/added": 2}), None, False),
        (Outcome(True, 200, {"/size": 2}), None, True),
        (Outcome(True, 200, {"/size": 2}), {"facts": ["/size"]}, False),
        (Outcome(True, 200, {"/size": 1}), {"facts": ["/size"]}, True),
        (Outcome(False, 501), None, True),
        (Outcome(False, 501), {"status": 501}, False),
        (Outcome(False, 500), {"status": 501}, True),
    ],
)
def test_an_exception_must_match_a_difference(now, exception, is_reported):
    old = {"case": Outcome(True, 200, {"/size": 1})}
    found = find_regressions(old, {"case": now}, {"case": exception} if exception else {})
    assert bool(found) == is_reported
