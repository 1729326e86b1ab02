"""Commands refuse a node whose release they do not support."""

import pytest

from dynamo.client.known_members import CachedCluster, MemberCache, member_cache_file
from dynamo.text.releases import OLDEST_RELEASE
from tests.support.scripted_node import NOW, ScriptedNode, member, problem, run_command


@pytest.mark.parametrize("line", ["status", "doctor", "wait", "ls", "bucket set photos --r 1"])
@pytest.mark.parametrize(
    ("release", "label"), [("0.13.0", "release 0.13.0"), (None, "an unsupported release")]
)
def test_an_unsupported_node_is_refused(store: ScriptedNode, line, release, label) -> None:
    store.members[0]["version"] = release
    result = run_command(*line.split(), url=store.url)
    assert result.exit_code == 1
    assert f"runs {label}, and this command needs {OLDEST_RELEASE}" in " ".join(
        result.output.split()
    )
    assert [request.path for request in store.requests()] == ["/v1/cluster"]


@pytest.mark.parametrize("release", [OLDEST_RELEASE, "2.0.0", "10.0.0"])
def test_only_the_queried_node_must_be_supported(store: ScriptedNode, release: str) -> None:
    store.members[0]["version"] = release
    store.members.append(member("n2", version="0.12.0", liveness="dead"))
    assert run_command("ls", url=store.url).exit_code == 0


def test_a_node_that_has_left_the_gossip_is_not_taken_for_an_old_one(store: ScriptedNode) -> None:
    store.members[0] |= {"version": None, "liveness": "left"}
    assert run_command("ls", url=store.url).exit_code == 0


def test_members_that_were_cached_without_the_check_do_not_skip_it(store: ScriptedNode) -> None:
    cluster = CachedCluster("demo", [store.url], int(NOW // 86400))
    MemberCache(member_cache_file()).remember(store.url, cluster)
    store.members[0]["version"] = "0.12.0"
    assert "runs release 0.12.0" in run_command("ls", url=store.url).stderr


def test_an_unknown_route_is_an_error_that_advises_an_upgrade(store: ScriptedNode) -> None:
    store.prepare("GET /v1/redundancy", problem(404, "no_such_route", "Nothing is served here."))
    result = run_command("wait", "--timeout", "1", url=store.url)
    assert (result.exit_code, "older release than this program" in result.stderr) == (1, True)
