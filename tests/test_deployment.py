"""Tests of the files in conf/ for compose, Helm, Prometheus and Grafana. No container is started.

A test is skipped if this machine lacks the program that it needs.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from dynamo.cli.rollout.__main__ import command as rollout
from dynamo.cli.rollout.__main__ import read_authorities
from dynamo.config import Config, load
from dynamo.config.client_certificates import derive_client_ca_pems
from dynamo.kernel.wire.node_info import DiskSpace
from tests.support.s3 import S3Cluster

CONF = Path(__file__).parent.parent / "conf"
CHART = CONF / "helm" / "dynamo"
RULES = CONF / "prometheus" / "dynamo-rules.yml"
DASHBOARD = CONF / "grafana" / "dynamo.json"
SECRET = "wJalrXUtnFEMI7MDENGbPxRfiCYEXAMPLEKEY1234567"


def run(program: str, *args: str | Path) -> str:
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")
    done = subprocess.run([program, *args], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def config_of(environ: dict[str, str], folder: Path) -> Config:
    assert environ["DYNAMO_NODE"].startswith("https:"), "other nodes answer the command only so"
    assert environ["DYNAMO_CA"] == "/data/secrets/ca.pem"
    environ = {**environ, "DYNAMO_NODE_DATA_DIR": str(folder)}
    return load(CONF / "container.yaml", host_name="container", environ=environ)


def test_the_example_fills_in_the_compose_file(tmp_path: Path) -> None:
    example = dict(re.findall(r"^(\w+)=(.*)$", (CONF / "compose/env.example").read_text(), re.M))
    text = (CONF / "compose/compose.yaml").read_text()
    filled = re.sub(r"\$\{(\w+)[^}]*\}", lambda name: example[name[1]] or SECRET, text)
    config = config_of(yaml.safe_load(filled)["services"]["node"]["environment"], tmp_path)
    assert config.advertise.cluster == config.cluster.seeds[0]
    assert (config.node.name, config.access, config.cluster.secret) == ("n1", "keys", SECRET)


def objects_of_chart(*options: str) -> list[dict[str, Any]]:
    return list(yaml.safe_load_all(run("helm", "template", "store", CHART, *options)))


@pytest.mark.long
def test_the_pods_of_the_chart_find_each_other(tmp_path: Path) -> None:
    run("helm", "lint", "--strict", CHART)
    (nodes,) = (each["spec"] for each in objects_of_chart() if each["kind"] == "StatefulSet")
    variables = nodes["template"]["spec"]["containers"][0]["env"]
    for number in range(nodes["replicas"]):
        pod = f"store-{number}"
        environ = {
            v["name"]: v.get("value", SECRET).replace("$(DYNAMO_NAME)", pod) for v in variables
        }
        config = config_of({**environ, "DYNAMO_NAME": pod}, tmp_path)
        assert config.advertise.cluster == config.cluster.seeds[number]
        assert config.advertise.cluster.host.startswith(f"{pod}.{nodes['serviceName']}.")


@pytest.mark.parametrize("guard", ["true", "null"], ids=["default", "values of 0.3.0"])
@pytest.mark.long
def test_only_the_jobs_of_the_chart_replace_pods(guard: str) -> None:
    made = objects_of_chart("--set", f"guardUpgrades={guard}")
    (nodes,) = (each["spec"] for each in made if each["kind"] == "StatefulSet")
    assert nodes["updateStrategy"] == {"type": "OnDelete"}
    (node,) = nodes["template"]["spec"]["containers"]
    phases = []
    for job in (each for each in made if each["kind"] == "Job"):
        pod = job["spec"]["template"]
        (container,) = pod["spec"]["containers"]
        assert (container["image"], container["env"]) == (node["image"], node["env"])
        assert not nodes["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
        given = rollout.make_context("rollout", container["command"][3:]).params
        assert (given["name"], given["nodes"]) == ("store", nodes["replicas"])
        phases.append((given["phase"], job["metadata"]["annotations"]["helm.sh/hook"]))
    assert sorted(phases) == [(p, f"{p}-upgrade,{p}-rollback") for p in ("post", "pre")]


@pytest.mark.long
def test_the_chart_can_do_without_jobs_and_roles() -> None:
    made = objects_of_chart("--set", "guardUpgrades=false")
    assert {each["kind"] for each in made} == {"PodDisruptionBudget", "Service", "StatefulSet"}
    assert not any("updateStrategy" in each["spec"] for each in made)


def pods_of_chart(*options: str) -> list[dict[str, Any]]:
    """Return the pod templates of the nodes and of both jobs."""
    resources = objects_of_chart(*options)
    return [
        resource["spec"]["template"]
        for kind in ("StatefulSet", "Job")
        for resource in resources
        if resource["kind"] == kind
    ]


def environment_of(pod: dict[str, Any]) -> dict[str, str]:
    variables = pod["spec"]["containers"][0]["env"]
    environ = {
        variable["name"]: variable.get("value", SECRET).replace("$(DYNAMO_NAME)", "store-0")
        for variable in variables
    }
    assert len(environ) == len(variables), "Helm 4 refuses a duplicate variable"
    return {**environ, "DYNAMO_NAME": "store-0"}


@pytest.mark.long
def test_settings_may_have_any_type_and_replace_variables_of_the_chart(tmp_path: Path) -> None:
    pod, *_ = pods_of_chart(
        "--set=settings.DYNAMO_CLUSTER_PARTITIONS=2048,settings.DYNAMO_ACCESS=open",
        "--set=settings.DYNAMO_TLS_REQUIRED=false,settings.DYNAMO_ADVERTISE_NAMES={a.test,b.test}",
        "--set-json=settings.DYNAMO_LIMITS_MAX_OBJECT_BYTES=5000000000",
    )
    config = config_of(environment_of(pod), tmp_path)
    assert (config.cluster.partitions, config.access, config.tls.required) == (2048, "open", False)
    assert config.advertise.names == ("a.test", "b.test")
    assert config.limits.max_object_bytes == 5_000_000_000


@pytest.mark.long
def test_the_chart_sets_zones_and_annotations() -> None:
    option = (
        "--set=spreadAcrossZones=true,podAnnotations.port=8001,serviceAnnotations.internal=true"
    )
    pod, *_ = pods_of_chart(option)
    assert pod["metadata"]["annotations"] == {"port": "8001"}
    (spread,) = pod["spec"]["topologySpreadConstraints"]
    assert spread["labelSelector"]["matchLabels"] == pod["metadata"]["labels"]
    source = {"fieldRef": {"fieldPath": f"metadata.labels['{spread['topologyKey']}']"}}
    assert {"name": "DYNAMO_NODE_ZONE", "valueFrom": source} in pod["spec"]["containers"][0]["env"]
    assert {
        resource["metadata"]["name"]: resource["metadata"].get("annotations")
        for resource in objects_of_chart(option)
        if resource["kind"] == "Service"
    } == {"store": {"internal": "true"}, "store-nodes": None}


@pytest.mark.long
def test_nodes_and_jobs_get_an_own_certificate_and_trust_its_authority(tmp_path: Path) -> None:
    authority = derive_client_ca_pems([SECRET], "own").decode()
    for name in ("ca.crt", "tls.crt", "tls.key"):
        (tmp_path / name).write_text(authority)
    pods = pods_of_chart("--set=tlsSecretName=own")
    assert len(pods) == 3
    for pod in pods:
        (volume,) = pod["spec"]["volumes"]
        mount = pod["spec"]["containers"][0]["volumeMounts"][-1]
        assert (volume["name"], volume["secret"]["secretName"]) == (mount["name"], "own")
        environ = {
            name: value.replace(f"{mount['mountPath']}/", f"{tmp_path}/")
            for name, value in environment_of(pod).items()
        }
        environ["DYNAMO_NODE_DATA_DIR"] = str(tmp_path)
        config = load(CONF / "container.yaml", host_name="container", environ=environ)
        assert environ["DYNAMO_NODE"] == f"https://{config.advertise.api}"
        assert authority.strip() in read_authorities(config, environ)


@pytest.mark.long
def test_prometheus_takes_the_rules_and_the_queries_of_the_dashboard(tmp_path: Path) -> None:
    run("promtool", "check", "config", "--syntax-only", CONF / "prometheus/prometheus.yml")
    panels = json.loads(DASHBOARD.read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    rules = [
        {"record": f"query:{number}", "expr": query.replace("$__rate_interval", "1m")}
        for number, query in enumerate(queries)
    ]
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "all", "rules": rules}]}))
    run("promtool", "check", "rules", RULES, tmp_path / "rules.yml")


def test_a_node_has_each_metric_of_the_rules_and_the_dashboard() -> None:
    s3 = S3Cluster(1)
    s3.make_bucket()
    (node,) = s3.cluster.up
    node.self_check.capacity.store.disk.health.space = DiskSpace(100, 40, bytes_per_day=1)
    told = s3.ask("GET", "/metrics", port=node.config.listen.api.port).body.decode()
    used = set(re.findall(r"\bdynamo_\w+", RULES.read_text() + DASHBOARD.read_text()))
    assert len(used) > 10
    assert used - set(re.findall(r"\bdynamo_\w+", told)) == set()
    assert 'route="/<rest:path>"' in told, "the queries know requests of S3 clients by this route"
