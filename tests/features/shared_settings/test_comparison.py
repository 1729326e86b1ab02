"""Members compare their shared settings."""

import json

import msgspec
import pytest

from dynamo.features.shared_settings.messages import SettingsRead
from dynamo.features.shared_settings.rules import find_differences
from tests.support.cluster import API_PORT, GossipCluster
from tests.support.s3 import S3Cluster

SECRET = "wJalrXUtnFEMI7MDENGbPxRfiCYEXAMPLEKEY1234567"
WEAK_TOKEN = "the token of the scraper"


def differences(cluster, name="n1"):
    cluster.pass_time(2)
    problems = [problem for problem, _ in cluster.nodes[name].self_check.problems()]
    return {problem.about: problem for problem in problems if problem.code == "setting_differs"}


def with_keys(secret=SECRET, **tokens):
    return {"access": "keys", "cluster": {"secret": secret, **tokens}}


def test_a_rolling_change_is_reported_until_it_is_complete():
    s3 = S3Cluster(cluster={"secret": SECRET})
    cluster = s3.cluster
    assert differences(cluster) == {}
    settings = {"advertise": {"names": ["store.example.com"]}, "limits": {"shutdown_delay": 3}}
    settings["cluster"] = {"secret": SECRET}
    cluster.start("n2", "n1", **settings, log={"level": "debug"})
    cluster.until(cluster.whole, "n2 is back")
    assert differences(cluster, "n2") == differences(cluster, "n3")
    problems = json.loads(s3.ask("GET", "/v1/problems", port=API_PORT).body)["problems"]
    assert [(problem["severity"], problem["says"]) for problem in problems] == [
        (
            "warn",
            "The setting advertise.names differs: [] on n1 and n3; [store.example.com] on n2.",
        ),
        ("note", "The setting limits.shutdown_delay differs: 0 on n1 and n3; 3 on n2."),
    ]
    assert s3.ask("PUT", "/box", at="n2").status == 200
    for name in ("n1", "n3"):
        cluster.start(name, "n2", **settings)
        cluster.until(cluster.whole, f"{name} is back")
    assert [differences(cluster, name) for name in cluster.nodes] == [{}, {}, {}]
    cluster.sent.clear()
    cluster.pass_time(40)
    assert not [request for *_, request in cluster.sent if isinstance(request, SettingsRead)]


def test_differences_that_weaken_security_or_fail_requests_are_warnings():
    cluster = GossipCluster(serves=True)
    cluster.start("n1", **with_keys())
    cluster.start(
        "n2",
        "n1",
        cluster={"secret": [SECRET, None]},
        listen={"admin": "127.0.0.1:8101"},
        tls={"required": False},
        http={"trusted_proxies": ["192.0.2.5"]},
        events={"webhooks": {"thumbs": {"url": "http://192.0.2.7/"}}},
        replication={"w": 1},
    )
    cluster.until(cluster.whole, "the cluster has formed")
    problems = differences(cluster)
    assert {key: problem.severity for key, problem in problems.items()} == {
        "access": "warn",
        "cluster.secret": "warn",
        "events.webhooks": "warn",
        "http.trusted_proxies": "warn",
        "listen.admin": "warn",
        "replication.w": "note",
        "tls.required": "warn",
    }
    assert problems["access"].do[0].text.startswith("Set `access: keys` on n2,")


@pytest.mark.parametrize(
    ("secret", "token", "is_compared"),
    [(SECRET, WEAK_TOKEN, True), (None, SECRET, True), ("short", WEAK_TOKEN, False)],
)
def test_tokens_are_compared_unless_a_digest_would_reveal_them(secret, token, is_compared):
    cluster = GossipCluster(serves=True)
    cluster.form("n1", "n2", **with_keys(secret, metrics_token=token))
    assert differences(cluster) == {}
    node = cluster.start("n2", "n1", **with_keys(secret, metrics_token=token[::-1]))
    cluster.until(cluster.whole, "n2 is back")
    says = "The setting cluster.metrics_token differs: secret value 1 on n1; secret value 2 on n2."
    assert [problem.says for problem in differences(cluster).values()] == [says] * is_compared
    report = node.features.settings.exchange.reporter.build()
    assert bool(report.values["cluster.metrics_token"]) == is_compared
    assert not any(word.encode() in msgspec.json.encode(report) for word in (token[::-1], SECRET))


@pytest.mark.parametrize(
    ("lists", "severity"),
    [
        (["store", ""], "warn"),
        (["store", "", ""], "warn"),
        (["store", "store", "stroe"], "warn"),
        (["store n1.example", "n2.example"], "warn"),
        (["store n1.example", "store n2.example", "store"], "note"),
        (["east", "east", "west", "west"], "note"),
    ],
)
def test_names_of_single_nodes_or_sites_are_harmless(lists, severity):
    reports = {f"n{n}": {"names": names.split()} for n, names in enumerate(lists, 1)}
    assert [problem.severity for problem in find_differences(reports, {"names"})] == [severity]


def test_digests_under_different_cluster_secrets_are_not_compared():
    reports = {"n1": {"token": {"old": "a"}}, "n2": {"token": {"new": "b"}}}
    assert list(find_differences(reports, ())) == []
    (problem,) = find_differences(reports | {"n3": {"token": None}}, ())
    assert problem.says == "The setting token differs: set on n1 and n2; not set on n3."


def test_a_difference_is_found_on_any_node_although_another_does_not_report_the_setting():
    reports = {"n1": {}, "n2": {"a": 1, "b": 1}, "n3": {"a": 1, "b": 1}, "n4": {"a": 1, "b": 2}}
    assert [(p.about, p.severity) for p in find_differences(reports, {"b"})] == [("b", "warn")]


def test_secrets_are_compared_under_the_cluster_secret_that_all_nodes_have():
    reports = {"n1": {"token": {"a": "1", "b": "2"}}, "n2": {"token": {"b": "2", "c": "3"}}}
    assert list(find_differences(reports, ())) == []
    assert len(list(find_differences(reports | {"n3": {"token": {"b": "4"}}}, ()))) == 1
