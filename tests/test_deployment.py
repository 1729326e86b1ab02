"""Tests of the files in conf/ for compose, Helm, Prometheus and Grafana. No container is started.

A test is skipped if this machine lacks the program that it needs.
"""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from dynamo.api.model import DiskSpace
from dynamo.cli.rollout.__main__ import command as rollout
from dynamo.cli.rollout.__main__ import read_authorities
from dynamo.config import Config, load
from dynamo.config.client_certificates import derive_client_ca_pems
from tests.support.launcher import ROOT
from tests.support.releases import BY_NAME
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
    example["JOIN_ONLY"] = "true"
    text = (CONF / "compose/compose.yaml").read_text()
    filled = re.sub(r"\$\{(\w+)[^}]*\}", lambda name: example[name[1]] or SECRET, text)
    service = yaml.load(filled, yaml.BaseLoader)["services"]["node"]  # Variables are always text.
    config = config_of(service["environment"], tmp_path)
    assert config.advertise.cluster == config.cluster.seeds[0]
    assert (config.node.name, config.access, config.cluster.secret) == ("n1", "keys", SECRET)
    assert config.cluster.join_only


def objects_of_chart(*options: str, chart: Path = CHART) -> list[dict[str, Any]]:
    documents = yaml.safe_load_all(run("helm", "template", "store", chart, *options))
    return [document for document in documents if document]


def render(values: dict[str, Any], chart: Path = CHART) -> dict[str, Any]:
    """Return the objects by kind and name, as in "Service/store"."""
    options = (f"--set-json={name}={json.dumps(value)}" for name, value in values.items())
    resources = objects_of_chart("--namespace=ns", *options, chart=chart)
    by_name = {f"{each['kind']}/{each['metadata']['name']}": each for each in resources}
    assert len(by_name) == len(resources), "two objects have the same name"
    return by_name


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


@pytest.mark.parametrize(
    "values",
    [
        {},
        {"guardUpgrades": False, "oneNodePerMachine": False, "nodes": 1},
        {
            "storage.className": "fast",
            "tlsSecretName": "own",
            "spreadAcrossZones": True,
            "processes": 2,
            "hostNames": ["store.test"],
            "podAnnotations": {"port": 8001},
            "serviceAnnotations": {"internal": True},
            "settings": {"DYNAMO_ACCESS": "open", "DYNAMO_LIMITS_MAX_OBJECT_BYTES": 5 * 10**9},
        },
    ],
    ids=["default", "minimal", "all values"],
)
@pytest.mark.long
def test_the_values_of_0_7_give_the_same_objects(values: dict[str, Any], tmp_path: Path) -> None:
    """So no immutable field differs, and no pod restarts."""
    old_chart = BY_NAME["0.7.0"].code / "conf/helm/dynamo"
    # With --reuse-values, the earlier defaults replace the chart's.
    reusing_chart = Path(shutil.copytree(CHART, tmp_path / "dynamo"))
    shutil.copy(old_chart / "values.yaml", reusing_chart)
    old_specs, *new_specs = (
        {name: resource.get("spec") for name, resource in render(values, chart).items()}
        for chart in (old_chart, CHART, reusing_chart)
    )
    assert new_specs == [old_specs, old_specs]


@pytest.mark.parametrize(
    ("sizes", "founders"),
    [
        ((3,), 3),
        ((1, 3), 1),
        ((2, 4), 2),
        ((1, 2, 3), 1),
        ((1, 3, 5), 1),
        ((3, 5), 5),
        ((1, 0, 3), 1),
        ((2, 3, 0, 3), 2),
    ],
    ids=str,
)
@pytest.mark.long
def test_added_seeds_only_join(sizes: tuple[int, ...], founders: int, tmp_path: Path) -> None:
    """Each upgrade finds the StatefulSet of the previous one in a file, in place of the API."""
    chart = Path(shutil.copytree(CHART, tmp_path / "dynamo"))
    template = chart / "templates/_environment.tpl"
    text = re.sub(r"lookup .*\)", '.Files.Get "live.json" | fromYaml', template.read_text())
    template.write_text(text)
    spec: dict[str, Any] = {"replicas": 0}
    for size in sizes:
        old_spec = spec
        if size:
            spec = render({"nodes": size}, chart)["StatefulSet/store"]["spec"]
        else:
            spec = spec | {"replicas": 0}  # As after `kubectl scale`.
        (chart / "live.json").write_text(json.dumps({"spec": spec}))
        if old_spec["replicas"] >= 3:
            assert spec["template"] == old_spec["template"], "no pod restarts"
    environ = environment_of(spec["template"])
    for number in range(sizes[-1]):
        config = config_of({**environ, "DYNAMO_NAME": f"store-{number}"}, tmp_path)
        assert config.cluster.join_only == (number >= founders)


@pytest.mark.long
def test_the_initial_nodes_can_be_given_without_a_variable_that_older_images_refuse() -> None:
    default, explicit = (environment_of(pods_of_chart(f"--set=initialNodes={n}")[0]) for n in "01")
    assert explicit == {**default, "_DYNAMO_INITIAL_NODES": "1"}


@pytest.mark.parametrize("folder", ["conf/compose", "conf/compose/disks"])
def test_a_compose_node_can_be_told_to_only_join(folder: str) -> None:
    services = yaml.safe_load((ROOT / folder / "compose.yaml").read_text())["services"]
    services.pop("balancer", None)
    for service in services.values():
        assert service["environment"]["DYNAMO_CLUSTER_JOIN_ONLY"] == "${JOIN_ONLY:-}"
    assert "\nJOIN_ONLY=\n" in (ROOT / folder / "env.example").read_text()


def test_the_vault_recipe_saves_how_to_reach_vault_but_not_the_token() -> None:
    guide = (ROOT / "docs/guides/security.md").read_text()
    saving = guide.partition("/etc/dynamo/vault <<END\n")[2].partition("ROLE_ID")[0]
    saved = {"VAULT_ADDR": "a", "VAULT_CACERT": "/my ca.pem", "VAULT_NAMESPACE": "n"}
    script = f"env -i sh <<END\n{saving}env\nEND"
    environ = {**saved, "VAULT_TOKEN": "t", "PATH": "/usr/bin:/bin"}
    lines = subprocess.check_output(["sh", "-c", script], env=environ, text=True).splitlines()
    assert dict(line.split("=") for line in lines if line.startswith("VAULT_")) == saved


def make_parent_chart(folder: Path) -> Path:
    parent = folder / "store"
    run("helm", "create", parent)
    shutil.copytree(CHART, parent / "charts/dynamo")
    with (parent / "Chart.yaml").open("a") as file:
        file.write('dependencies: [{name: dynamo, version: "*", condition: dynamo.enabled}]\n')
    return parent


@pytest.mark.long
def test_the_chart_is_a_dependency_with_a_name_of_its_own(tmp_path: Path) -> None:
    parent = make_parent_chart(tmp_path)
    values = {"enabled": True, "nameOverride": "s3", "apply": {"file": "buckets: {}"}}
    resources = render({"dynamo": values}, parent)
    assert {"Service/store", "Service/store-s3", "StatefulSet/store-s3"} <= resources.keys()
    environ = environment_of(resources["StatefulSet/store-s3"]["spec"]["template"])
    assert environ["DYNAMO_JOIN"].startswith("store-s3-0.store-s3-nodes.ns.svc:7001,")
    assert "store-s3.ns.svc" in environ["DYNAMO_ADVERTISE_NAMES"].split(",")
    assert resources["Role/store-s3-post-upgrade"]["rules"][1]["resourceNames"][0] == "store-s3-0"
    # `helm install --wait` may wait for an application that needs its key.
    (job,) = (each for name, each in resources.items() if name.startswith("Job/store-s3-apply-"))
    assert "annotations" not in job["metadata"]
    assert "StatefulSet/store" not in render({"dynamo.enabled": False}, parent)


@pytest.mark.long
def test_the_longest_name_fits_all_objects() -> None:
    resources = render({"fullnameOverride": "x" * 52, "apply.file": "buckets: {}"})
    assert all(each["metadata"]["name"].startswith("x" * 52) for each in resources.values())
    assert {each["metadata"]["namespace"] for each in resources.values()} == {"ns"}
    assert all(len(name) <= len("Job/") + 63 for name in resources if name.startswith("Job/"))


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("nodse=1", "nodse"),
        ("ingress.s3.host=a.test", "host"),
        ("ingress.api.hosts={a.test},ingress.s3.hosts={a.test}", "each need their own"),
        ("ingress.api.hosts={https://a.test}", "does not match pattern"),
        (f"nameOverride={'x' * 50}", "Set fullnameOverride"),
        ("serviceMonitor.enabled=true,settings.DYNAMO_METRICS_TOKEN=x", "token in a Secret"),
    ],
)
@pytest.mark.needs("helm")
@pytest.mark.long
def test_the_chart_refuses_wrong_values(option: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        objects_of_chart(f"--set={option}")


@pytest.mark.long
def test_labels_and_placement_leave_the_selectors_and_volumes_alone() -> None:
    term = {"topologyKey": "rack"}
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    affinity = {"nodeAffinity": {required: {}}, "podAntiAffinity": {required: [term]}}
    resources = render(
        {
            "commonLabels": {"team": 7},
            "podLabels": {"tier": "storage", "app.kubernetes.io/name": "other"},
            "jobPodLabels": {"mesh": False},
            "jobPodAnnotations": {"inject": False},
            "affinity": affinity,
            "priorityClassName": "high",
            "maxUnavailable": 2,
        }
    )
    assert {each["metadata"]["labels"]["team"] for each in resources.values()} == {"7"}
    assert resources["PodDisruptionBudget/store"]["spec"]["maxUnavailable"] == 2
    nodes = resources["StatefulSet/store"]["spec"]
    default_nodes = render({})["StatefulSet/store"]["spec"]
    assert {**nodes, "template": None} == {**default_nodes, "template": None}
    labels = {**nodes["selector"]["matchLabels"], "team": "7", "tier": "storage"}
    assert nodes["template"]["metadata"]["labels"] == labels
    node = nodes["template"]["spec"]
    terms = node["affinity"]["podAntiAffinity"][required]
    assert [each["topologyKey"] for each in terms] == ["rack", "kubernetes.io/hostname"]
    job = resources["Job/store-post-upgrade"]["spec"]["template"]["spec"]
    metadata = resources["Job/store-post-upgrade"]["spec"]["template"]["metadata"]
    assert (metadata["labels"]["mesh"], metadata["annotations"]) == ("false", {"inject": "false"})
    assert job["affinity"] == {"nodeAffinity": affinity["nodeAffinity"]}
    assert node["priorityClassName"] == job["priorityClassName"] == "high"


@pytest.mark.long
def test_security_contexts_replace_single_fields_in_all_pods() -> None:
    for pod in pods_of_chart(
        "--set=fixedIds=false,podSecurityContext.fsGroup=0,apply.file=buckets:",
        "--set=securityContext.readOnlyRootFilesystem=true",
    ):
        context = pod["spec"]["securityContext"]
        assert (context["runAsNonRoot"], context["fsGroup"]) == (True, 0)
        assert context.keys().isdisjoint(("runAsUser", "runAsGroup"))
        (container,) = pod["spec"]["containers"]
        assert container["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": True,
        }
        assert {"/tmp", "/data"} <= {mount["mountPath"] for mount in container["volumeMounts"]}


@pytest.mark.long
def test_nodes_and_jobs_get_secrets_by_reference_but_only_nodes_get_claims() -> None:
    variable = {"name": "DYNAMO_ADMIN_TOKEN", "valueFrom": {"secretKeyRef": {"name": "own"}}}
    values = {
        "extraEnv": [variable],
        "envFrom": [{"secretRef": {"name": "settings"}}],
        "extraVolumes": [
            {"name": "hook", "secret": {"secretName": "hook"}},
            {"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}},
        ],
        "extraVolumeMounts": [
            {"name": name, "mountPath": f"/{name}"} for name in ("hook", "backups")
        ],
    }
    pods = pods_of_chart(*(f"--set-json={name}={json.dumps(v)}" for name, v in values.items()))
    mounts = []
    for pod in pods:
        (container,) = pod["spec"]["containers"]
        assert [each for each in container["env"] if each["name"] == variable["name"]] == [variable]
        assert container["envFrom"] == values["envFrom"]
        mounts.append([mount["name"] for mount in container["volumeMounts"]])
    assert mounts == [["data", "hook", "backups"], ["hook"], ["hook"]]


@pytest.mark.long
def test_a_node_uses_its_volumes_and_rebuilds_automatically(tmp_path: Path) -> None:
    nodes = render({"storage.volumes": 3, "rebuildAfter": "1h"})["StatefulSet/store"]["spec"]
    config = config_of(environment_of(nodes["template"]), tmp_path)
    mounts = nodes["template"]["spec"]["containers"][0]["volumeMounts"]
    paths = {mount["name"]: Path(mount["mountPath"]) for mount in mounts}
    claims = [claim["metadata"]["name"] for claim in nodes["volumeClaimTemplates"]]
    assert list(config.node.disks) == [paths[claim] for claim in claims]
    assert (len(claims), config.repair.rebuild_after) == (3, 3600)


@pytest.mark.long
def test_a_node_keeps_its_databases_on_the_metadata_volume(tmp_path: Path) -> None:
    values = {"storage.metadata.size": "20Gi", "storage.metadata.className": "ssd"}
    nodes = render(values)["StatefulSet/store"]["spec"]
    config = config_of(environment_of(nodes["template"]), tmp_path)
    mounts = nodes["template"]["spec"]["containers"][0]["volumeMounts"]
    (name,) = [m["name"] for m in mounts if Path(m["mountPath"]) == config.node.metadata_dir]
    (claim,) = [c["spec"] for c in nodes["volumeClaimTemplates"] if c["metadata"]["name"] == name]
    assert (claim["storageClassName"], claim["resources"]["requests"]) == (
        "ssd",
        {"storage": "20Gi"},
    )
    assert not config.node.disks


@pytest.mark.parametrize("requires_tls", [True, False])
@pytest.mark.long
def test_each_api_has_an_ingress_whose_names_the_nodes_accept(
    requires_tls: bool, tmp_path: Path
) -> None:
    prefix = "nginx.ingress.kubernetes.io/"
    ingress = {
        "api": {"hosts": ["a.test"], "annotations": {f"{prefix}proxy-body-size": "1g"}},
        "s3": {"hosts": ["*.b.test"], "tlsSecretName": "public"},
    }
    resources = render({"ingress": ingress, "settings.DYNAMO_TLS_REQUIRED": requires_tls})
    config = config_of(environment_of(resources["StatefulSet/store"]["spec"]["template"]), tmp_path)
    assert config.advertise.names[-2:] == ("a.test", "b.test")
    ports = {port["name"]: port for port in resources["Service/store"]["spec"]["ports"]}
    for port, body_size in (("api", "1g"), ("s3", "0")):
        resource = resources[f"Ingress/store-{port}"]
        (rule,) = resource["spec"]["rules"]
        service = rule["http"]["paths"][0]["backend"]["service"]
        assert service == {"name": "store", "port": {"name": port}}
        annotations = resource["metadata"]["annotations"]
        assert annotations[f"{prefix}proxy-body-size"] == body_size
        assert (f"{prefix}backend-protocol" in annotations) == requires_tls
        assert ("appProtocol" in ports[port]) == requires_tls
    assert resource["spec"]["tls"] == [{"hosts": ["*.b.test"], "secretName": "public"}]


def test_the_manual_tells_ingress_nginx_to_keep_metadata() -> None:
    """The chart cannot, because only the controller's ConfigMap has this setting."""
    page = (CONF.parent / "docs/reference/proxies.md").read_text()
    assert 'ignore-invalid-headers: "false"' in page


def test_the_chart_has_the_current_alert_rules() -> None:
    copy = CHART / "files" / RULES.name
    assert copy.read_text() == RULES.read_text(), f"Run: cp {RULES} {copy}"


@pytest.mark.long
def test_prometheus_scrapes_each_node_once_with_the_labels_of_the_rules() -> None:
    resources = render({"serviceMonitor.enabled": True, "prometheusRule.enabled": True})
    assert resources["PrometheusRule/store"]["spec"] == yaml.safe_load(RULES.read_text())
    monitor = resources["ServiceMonitor/store"]["spec"]
    assert [
        name
        for name, resource in resources.items()
        if monitor["selector"]["matchLabels"].items() <= resource["metadata"]["labels"].items()
    ] == ["Service/store-nodes"]
    (endpoint,) = monitor["endpoints"]
    labels = {rule["targetLabel"]: rule.get("replacement") for rule in endpoint["relabelings"]}
    assert labels == {"job": "dynamo", "cluster": "ns/store", "instance": None}
    assert endpoint["authorization"]["credentials"] == {"name": "dynamo", "key": "metrics-token"}


@pytest.mark.long
def test_the_file_is_applied_verbatim_after_the_pods_are_replaced(tmp_path: Path) -> None:
    text = "\ufeff  # {{ .Values }}\r\nbuckets:\r\n  a: {n: 2, max: 5000000000}\r\n"
    (tmp_path / "file").write_bytes(text.encode())
    options = (f"--set-file=apply.file={tmp_path}/file", "--set=apply.envFrom[0].secretRef.name=a")
    resources = {
        (each["kind"], each["metadata"]["name"]): each for each in objects_of_chart(*options)
    }
    job = resources["Job", "store-apply"]
    annotations = job["metadata"]["annotations"]
    assert annotations["helm.sh/hook"] == "post-install,post-upgrade"
    upgrade_annotations = resources["Job", "store-post-upgrade"]["metadata"]["annotations"]
    assert int(annotations["helm.sh/hook-weight"]) > upgrade_annotations.get(
        "helm.sh/hook-weight", 0
    )
    (container,) = job["spec"]["template"]["spec"]["containers"]
    parameters = rollout.make_context("rollout", container["command"][3:]).params
    path = Path(parameters["file"])
    assert (parameters["phase"], parameters["force"]) == ("apply", False)
    assert container["volumeMounts"][0]["mountPath"] == str(path.parent)
    assert resources["ConfigMap", "store-apply"]["data"] == {path.name: text}
    assert container["envFrom"] == [{"secretRef": {"name": "a"}}]
    (node,) = resources["StatefulSet", "store"]["spec"]["template"]["spec"]["containers"]
    assert "envFrom" not in node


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


@pytest.mark.long
def test_the_critical_alert_names_the_node_of_a_failed_disk(tmp_path: Path) -> None:
    def make_alert(summary, **labels):
        return {
            "exp_labels": {"severity": "critical", **labels},
            "exp_annotations": {"summary": summary, "description": "Run `dynamo doctor`."},
        }

    series = [
        {"series": f'dynamo_problems{{code="{code}",severity="bad",instance="{node}"}}'}
        | {"values": "1x5"}
        for code, node in (("disk_fails", "n1"), ("files_lost", "n1"), ("files_lost", "n2"))
    ]
    alerts = [
        make_alert("n1 cannot store files: disk_fails.", code="disk_fails", instance="n1"),
        make_alert(
            "Files cannot be read or written, or may be lost: files_lost.", code="files_lost"
        ),
    ]
    check = {"eval_time": "3m", "alertname": "DynamoFilesAffected", "exp_alerts": alerts}
    test = {"interval": "1m", "input_series": series, "alert_rule_test": [check]}
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    run("promtool", "test", "rules", tmp_path / "test.yml")


@pytest.mark.long
def test_a_bucket_at_its_quota_raises_no_critical_alert(tmp_path: Path) -> None:
    series = [
        {
            "series": f'dynamo_requests_total{{cluster="{name}",route="none",status="{status}"}}',
            "values": "0+60x15",
        }
        for name, status in (("quota", 507), ("down", 503))
    ]
    alert = {
        "exp_labels": {"severity": "critical", "cluster": "down"},
        "exp_annotations": {
            "summary": "100% of the requests fail.",
            "description": "Run `dynamo doctor`.",
        },
    }
    check = {"eval_time": "12m", "alertname": "DynamoRequestsFail", "exp_alerts": [alert]}
    test = {"interval": "1m", "input_series": series, "alert_rule_test": [check]}
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    run("promtool", "test", "rules", tmp_path / "test.yml")


@pytest.mark.long
def test_the_quota_alert_waits_out_estimates(tmp_path: Path) -> None:
    buckets = {  # The quota, and the sizes that three nodes report.
        "near": (100, ["90x30", "90x30", "0x30"]),
        "frozen": (0, ["0x30"] * 3),
        "below": (100, ["89x30", "89x30", "120x30"]),
        "spike": (100, ["80x5 99x12 80x11"] * 3),
    }
    series = [
        {"series": f'dynamo_bucket_{metric}{{bucket="{name}",instance="n{node}"}}', "values": text}
        for name, (quota, sizes) in buckets.items()
        for node, size in enumerate(sizes)
        for metric, text in (("bytes", size), ("quota_bytes", f"{quota}x30"))
    ]
    series.append({"series": 'dynamo_bucket_bytes{bucket="free",instance="n0"}', "values": "9x30"})
    alerts = [
        {
            "exp_labels": {"severity": "warning", "bucket": name},
            "exp_annotations": {
                "summary": f"Bucket {name} uses at least 90 % of its quota.",
                "description": "Delete data, or raise the quota. `dynamo doctor` says how.",
            },
        }
        for name in ("near", "frozen")
    ]
    checks = [
        {"eval_time": time, "alertname": "DynamoBucketNearQuota", "exp_alerts": expected}
        for time, expected in (("14m", []), ("18m", alerts), ("25m", alerts))
    ]
    test = {"interval": "1m", "input_series": series, "alert_rule_test": checks}
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    run("promtool", "test", "rules", tmp_path / "test.yml")


def test_a_node_has_each_metric_of_the_rules_and_the_dashboard() -> None:
    s3 = S3Cluster(1)
    s3.make_bucket()
    (node,) = s3.cluster.up
    node.self_check.capacity.store.disk.health.space = DiskSpace(
        100, 40, bytes_per_day=1, metadata_size=10
    )
    told = s3.ask("GET", "/metrics", port=node.config.listen.api.port).body.decode()
    used = set(re.findall(r"\bdynamo_\w+", RULES.read_text() + DASHBOARD.read_text()))
    assert len(used) > 10
    assert used - set(re.findall(r"\bdynamo_\w+", told)) == set()
    assert 'route="/<rest:path>"' in told, "the queries know requests of S3 clients by this route"
