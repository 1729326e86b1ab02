"""The chart on a real control plane, with the commands of docs/guides/kubernetes.md."""

import re
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest
import yaml

from dynamo.client.failure import EXIT_WARNING
from tests.deploy.empty_nodes import assert_waits_for_seed
from tests.deploy.guides import read_blocks
from tests.deploy.kubernetes import Kubernetes, make_resource_definition
from tests.deploy.machine import DEADLINE_S, S3, Machine, poll
from tests.deploy.traefik import start_traefik
from tests.support.launcher import ROOT
from tests.support.releases import Release

pytestmark = [pytest.mark.long, pytest.mark.repetition]

UPGRADE = "helm upgrade store conf/helm/dynamo --reuse-values --timeout 9m"
ENDPOINT = "https://store.default.svc:9001"
DOMAIN = "store-nodes.default.svc"
PODS = ("store-0", "store-1", "store-2")
ADMIN_TOKEN = "$(kubectl get secret dynamo --output=jsonpath={.data.admin-token} | base64 -d)"
SHOP_SECRET = "$(kubectl get secret shop-keys --output=jsonpath={.data.SHOP_SECRET} | base64 -d)"
BOOTSTRAP = (
    "--set settings.DYNAMO_BOOTSTRAP_KEY_ID=app,settings.DYNAMO_BOOTSTRAP_KEY_SECRET=app-secret "
    "--set settings.DYNAMO_BOOTSTRAP_BUCKETS=written"
)

StartCluster = Callable[[int], Kubernetes]


def read_guide(heading: str, page: str = "docs/guides/kubernetes.md") -> list[str]:
    blocks = read_blocks(page, heading)
    return [block.replace("REGISTRY/dynamo-node:TAG", "dynamo-node") for block in blocks]


def list_commands(block: str) -> list[str]:
    return block.replace("\\\n", "").splitlines()


def curl_s3(key: str) -> str:
    return f"{S3} --cacert ca.pem -u {key}"


@pytest.fixture
def start_cluster(machine: Machine) -> Iterator[StartCluster]:
    """Return a function that starts Kubernetes with so many machines, and creates the Secret."""
    clusters = []

    def start(machine_count: int) -> Kubernetes:
        clusters.append(Kubernetes(machine, machine_count))
        machine.run(list_commands(read_guide("Installation")[0])[0])
        return clusters[0]

    yield start
    for cluster in clusters:
        cluster.print_logs()


def install(machine: Machine, options: str = "") -> str:
    return machine.run(f"{list_commands(read_guide('Installation')[0])[1]} {options}")


def accept_warnings(commands: str) -> str:
    """On a busy machine, `dynamo status` warns of slow nodes."""
    return commands.replace("dynamo status", f"dynamo status || [ $? = {EXIT_WARNING} ]")


def run_notes(machine: Machine, output: str) -> None:
    commands = re.findall(r"^    (kubectl .*)", output, re.MULTILINE)
    assert len(commands) >= 3
    machine.run(accept_warnings("\n".join(commands)))


@contextmanager
def writing(machine: Machine) -> Iterator[None]:
    """Upload through the service without retries, and then read every file back."""
    curl = curl_s3("app:app-secret")
    written = machine.folder / "written"
    writer = machine.start(
        f"""
        for ((number = 1; ; number++)); do
            {curl} --request PUT --data "body $number" {ENDPOINT}/written/$number
            echo "body $number" >> written
            [ ! -e stop ] || exit 0
            sleep 0.3
        done""",
        log="logs/writer",
    )
    poll(written.exists, lambda: "nothing was written")
    yield
    (machine.folder / "stop").touch()
    assert writer.wait(DEADLINE_S) == 0
    bodies = written.read_text()
    urls = f"'{ENDPOINT}/written/[1-{len(bodies.splitlines())}]'"
    assert machine.run(f"{curl} --write-out '\\n' {urls}") == bodies


def test_the_last_release_is_upgraded_and_rolled_back_under_writes(
    earlier_release: Release, machine: Machine, start_cluster: StartCluster
) -> None:
    checkout = earlier_release.code
    cluster = start_cluster(3)
    options = f"--set image=dynamo-node:{earlier_release.name} {BOOTSTRAP}"
    machine.run(f"helm install store {checkout}/conf/helm/dynamo {options}")
    cluster.wait_until_ready(3)
    machine.run("kubectl exec store-0 -- cat /data/secrets/ca.pem > ca.pem")
    claims = machine.run("kubectl get pvc --output=jsonpath={..uid}")

    def list_versions() -> set[str]:
        commands = (f"kubectl exec store-{n} -- dynamo --version" for n in range(3))
        return set(machine.run("\n".join(commands)).split())

    with writing(machine):
        uids = cluster.list_uids()
        machine.run(UPGRADE)
        assert cluster.list_uids() == uids, "the new chart alone restarts no pod"
        upgrade, rollback = read_guide("Upgrades")
        assert "All nodes are healthy." in machine.run(upgrade)
        assert earlier_release.name not in list_versions()
        machine.run(rollback.replace("store", "store 1"))
        assert list_versions() == {earlier_release.name}
    assert machine.run("kubectl get pvc --output=jsonpath={..uid}") == claims


def test_a_new_release_gets_a_key_is_scaled_and_keeps_its_name(
    machine: Machine, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(4)
    installation, first_steps = read_guide("Installation")
    machine.run("\n".join(list_commands(installation)[1:]))
    machine.run(accept_warnings(first_steps))
    file, commands = read_guide("Buckets and keys")
    (machine.folder / "store.yaml").write_text(file)
    assert "key shop" in machine.run(commands)
    curl = curl_s3(f"shop:{SHOP_SECRET}")
    machine.run(f"{curl} --request PUT --data hello {ENDPOINT}/uploads/a")

    renaming = machine.attempt(f"{UPGRADE} --set nameOverride=files")
    assert "Set fullnameOverride to store." in renaming.stdout
    scale_up, scale_down = read_guide("Scaling")
    uids = cluster.list_uids()
    machine.run(scale_up)
    cluster.wait_until_ready(4)
    refusal = machine.attempt(f"{UPGRADE} --set nodes=3")
    assert "`kubectl -n default exec -it store-0 -- dynamo ring leave store-3`" in refusal.stdout
    assert len(cluster.list_uids()) == 4
    machine.run(scale_down)
    assert cluster.list_uids() == uids
    assert machine.run(f"{curl} {ENDPOINT}/uploads/a") == "hello"

    (machine.folder / "store.yaml").write_text(file.replace("versioning", "versoning"))
    refusal = machine.attempt(f"{UPGRADE} --set-file apply.file=store.yaml")
    assert refusal.returncode
    assert "apply.yaml:3:" in refusal.stdout


def wait_for_running_pods(cluster: Kubernetes, count: int) -> None:
    """Wait until so many nodes have started, and miss only the seeds that are pending."""
    silence = "The seed [^ ]* has" if count == 2 else "The seeds [^ ]* and [^ ]* have"
    options = "--field-selector=status.phase=Running --output=jsonpath={.items[*].metadata.name}"
    cluster.machine.until(
        f"""
        pods=($(kubectl get pods {options}))
        [ ${{#pods[@]}} = {count} ]
        for pod in ${{pods[@]}}; do
            kubectl exec $pod -- cat /data/secrets/ca.pem > ca.pem
            {make_probe_command("$pod")} | grep '{silence} not answered'
        done"""
    )


def assert_empty_pods_wait(machine: Machine, late_pod: str) -> None:
    for pod in sorted(set(PODS) - {late_pod}):
        assert_waits_for_seed(machine, make_probe_command(pod), late_pod, make_read_command(pod))


def make_probe_command(pod: str) -> str:
    curl = f"curl --silent --cacert ca.pem --oauth2-bearer {ADMIN_TOKEN}"
    return f"{curl} https://{pod}.{DOMAIN}:8001/readyz"


def make_read_command(pod: str) -> str:
    return f"{curl_s3('app:app-secret')} https://{pod}.{DOMAIN}:9001/written/a"


def assert_all_pods_have_the_file(cluster: Kubernetes) -> None:
    cluster.wait_until_ready(3)
    cluster.machine.run("kubectl exec store-0 -- dynamo wait")
    assert [cluster.machine.run(make_read_command(pod)) for pod in PODS] == ["hello"] * 3


@pytest.mark.parametrize("has_lookup", [True, False], ids=["upgrade", "template"])
def test_empty_pods_wait_for_the_late_one_in_a_growth_and_without_their_volumes(
    machine: Machine, start_cluster: StartCluster, has_lookup: bool
) -> None:
    cluster = start_cluster(3)
    install(machine, f"--set nodes=1 {BOOTSTRAP}")
    cluster.wait_until_ready(1)
    machine.run("kubectl exec store-0 -- cat /data/secrets/ca.pem > ca.pem")
    machine.run(f"{make_read_command('store-0')} --request PUT --data hello")

    machine.run("touch hold-store-0; kubectl delete pod store-0")
    template = (
        "helm get values store --output=yaml "
        "| helm template store conf/helm/dynamo --values=- --set nodes=3 --no-hooks "
        "| kubectl apply --server-side --force-conflicts --filename=-"
    )
    growth = machine.start(f"{UPGRADE} --set nodes=3" if has_lookup else template, log="logs/helm")
    assert_empty_pods_wait(machine, "store-0")
    assert ("_DYNAMO_INITIAL_NODES" in str(cluster.get("pod/store-1"))) == has_lookup
    machine.run("rm hold-store-0")
    assert growth.wait(DEADLINE_S) == 0
    assert_all_pods_have_the_file(cluster)

    # The only volume that is left belongs to a pod that finds no machine.
    late_machine = cluster.get("pod/store-2")["spec"]["nodeName"]
    machine.run(f"kubectl cordon {late_machine}; touch hold-store-0 hold-store-1")
    machine.run("kubectl delete pvc data-store-0 data-store-1 --wait=false")
    machine.run("kubectl delete pod store-0 store-1")
    machine.until("[ $(kubectl get pod store-0 store-1 -o jsonpath={..nodeName} | wc -w) = 2 ]")
    machine.run("kubectl delete pod store-2; rm hold-*")
    assert_empty_pods_wait(machine, "store-2")
    if has_lookup:
        refusal = machine.attempt(f"{UPGRADE} --set nodes=2")
        assert "the pending pod store-2 may have the data" in refusal.stdout
    machine.run(f"kubectl uncordon {late_machine}")
    assert_all_pods_have_the_file(cluster)


@pytest.mark.parametrize("machine_count", [1, 2])
def test_an_upgrade_repairs_three_nodes_on_too_few_machines(
    machine: Machine, start_cluster: StartCluster, machine_count: int
) -> None:
    cluster = start_cluster(machine_count)
    notes = install(machine)
    assert "oneNodePerMachine=false" in notes
    wait_for_running_pods(cluster, machine_count)
    machine.run(read_guide("One machine")[1])
    run_notes(machine, notes)


@pytest.mark.parametrize("is_guarded", [True, False], ids=["guarded", "unguarded"])
def test_three_nodes_on_two_machines_can_be_scaled_down_to_two(
    machine: Machine, start_cluster: StartCluster, is_guarded: bool
) -> None:
    cluster = start_cluster(2)
    notes = install(machine, f"--set guardUpgrades={str(is_guarded).lower()}")
    wait_for_running_pods(cluster, 2)
    new_notes = machine.run(f"{UPGRADE} --set nodes=2")
    if not is_guarded:
        assert "Then delete the pods" in notes
        machine.run("kubectl delete pods --all")
    run_notes(machine, new_notes)


def test_an_upgrade_makes_room_for_a_node_that_the_ring_lacks(
    machine: Machine, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(3)
    install(machine)
    cluster.wait_until_ready(3)
    machine.run(read_guide("Scaling")[0])
    machine.run(read_guide("One machine")[1])
    cluster.wait_until_ready(4)


def test_nodes_without_a_ring_can_be_scaled_down_and_get_an_ingress_and_monitoring(
    machine: Machine, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(2)
    install(machine)
    wait_for_running_pods(cluster, 2)
    run_notes(machine, machine.run(f"{UPGRADE} --set nodes=1 {BOOTSTRAP}"))

    *_, file, command = read_guide("Ingress")
    (machine.folder / "ingress.yaml").write_text(file)
    machine.run(command)
    assert len(cluster.get("ingress")["items"]) == 2
    curl = f"{curl_s3('app:app-secret')} --connect-to ::store.default.svc:9001"
    machine.run(f"{curl} --request PUT --data hello https://s3.example.com/written/a")
    assert machine.run(f"{curl} https://written.s3.example.com/a") == "hello"
    curl = "curl --silent --fail --cacert ca.pem --connect-to ::store.default.svc:8001"
    machine.run(f"{curl} https://store.example.com/readyz")

    for kind in ("ServiceMonitor", "PrometheusRule"):
        cluster.create(make_resource_definition("monitoring.coreos.com", "v1", kind))
    machine.until("kubectl get servicemonitors,prometheusrules")
    machine.run(read_guide("Monitoring")[0])
    (endpoint,) = cluster.get("servicemonitor/store")["spec"]["endpoints"]
    secret = "kubectl get secret {name} --output=jsonpath={{.data.{key}}} | base64 -d"
    token = secret.format(**endpoint["authorization"]["credentials"])
    url = f"{endpoint['scheme']}://{endpoint['tlsConfig']['serverName']}/metrics"
    assert "dynamo_objects" in machine.run(f"{curl} --oauth2-bearer $({token}) {url}")


@pytest.mark.needs("traefik")
def test_s3_works_through_traefik(machine: Machine, start_cluster: StartCluster) -> None:
    cluster = start_cluster(1)
    run_notes(machine, install(machine, f"--set nodes=1 {BOOTSTRAP}"))
    traefik_values, trust_nodes, file, upgrade = read_guide("Ingress")
    start_traefik(cluster, yaml.safe_load(traefik_values)["additionalArguments"])
    (machine.folder / "ingress.yaml").write_text(file)
    machine.run(trust_nodes + upgrade)
    machine.until("curl --fail --cacert site.pem https://store.example.com/readyz", seconds=120)
    machine.run(f"{sys.executable} -m tests.deploy.traefik {machine.folder}/site.pem", ROOT)


def test_a_single_node_runs_with_assigned_ids_a_read_only_root_and_several_volumes(
    machine: Machine, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(1)
    options = "--set fixedIds=false,securityContext.readOnlyRootFilesystem=true,storage.volumes=2"
    run_notes(machine, machine.run(f"{read_guide('One machine')[0].strip()} {options}"))
    assert machine.run("kubectl exec store-0 -- id -u") == "1000650000\n"
    assert "/data2" in machine.run("kubectl exec store-0 -- dynamo disk list")
    log = cluster.wait_for_log("store-0", "dynamo login")
    commands = re.findall(r"^ +(.*dynamo (?:login|invite).*)", log, re.MULTILINE)
    (machine.folder / "commands").write_text("\n".join(commands))
    machine.run('kubectl exec store-0 -- sh -e -c "$(cat commands)"')

    (machine.folder / "values.yaml").write_text(read_guide("Settings and secrets")[0])
    machine.run("kubectl create secret generic thumbs --from-literal=token=$(openssl rand -hex 16)")
    machine.run(f"{UPGRADE} --values values.yaml")
    assert "thumbs" in machine.run("kubectl exec store-0 -- dynamo webhook ls")


def test_a_parent_chart_can_wait_for_an_application_that_needs_its_key(
    machine: Machine, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(1)
    shop = machine.folder / "shop"
    shutil.copytree(machine.folder / "conf/helm/dynamo", shop / "charts/dynamo")
    dependency, values = read_guide("Inside another chart", "docs/reference/deployments.md")
    (shop / "Chart.yaml").write_text(f"apiVersion: v2\nname: shop\nversion: 1.0.0\n{dependency}")
    (shop / "values.yaml").write_text(values)
    (shop / "templates").mkdir()
    (shop / "templates/application.yaml").write_text(APPLICATION)
    machine.run(list_commands(read_guide("Buckets and keys")[1])[0])
    options = "--set dynamo.nodes=1,dynamo.settings.DYNAMO_TLS_REQUIRED=false"
    machine.run(f"helm install shop shop --wait --wait-for-jobs --timeout 9m {options}")
    assert "Stored." in cluster.read_log("shop-?????")
    assert "matches the file" in machine.run("kubectl logs job/shop-store-apply")


APPLICATION = """
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {ports: [{port: 80}], selector: {app: shop}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: shop}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: shop
          image: dynamo-node
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          envFrom: [{secretRef: {name: shop-keys}}]
          env: [{name: DYNAMO_KEY, value: shop.$(SHOP_SECRET)}]
          args:
            - python
            - -c
            - |
              import contextlib, os, time, urllib.request
              headers = {"Authorization": "Bearer " + os.environ["DYNAMO_KEY"]}
              url = "http://shop-store.default.svc:8001/v1/buckets/uploads/objects/a"
              request = urllib.request.Request(url, b"a", headers, method="PUT")
              while True:
                  with contextlib.suppress(OSError):
                      urllib.request.urlopen(request)
                      break
                  time.sleep(1)
              print("Stored.")
"""


def test_a_rollback_repairs_members_that_are_all_unready(
    machine: Machine, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(3)
    install(machine, BOOTSTRAP)
    cluster.wait_until_ready(3)
    machine.run("kubectl exec store-0 -- cat /data/secrets/ca.pem > ca.pem")
    machine.run(f"{curl_s3('app:app-secret')} --request PUT --data hello {ENDPOINT}/written/a")

    # No node can create this bucket, so each serves its peers but never becomes ready.
    settings = "settings.DYNAMO_BOOTSTRAP_BUCKETS=second,settings.DYNAMO_LIMITS_BUCKETS=1"
    machine.run(f"{UPGRADE} --no-hooks --set {settings}\nkubectl delete pods --all")
    for number in range(3):
        cluster.wait_for_log(f"store-{number}", "Delete one, or ask the operator")
    machine.run(read_guide("Upgrades")[1])
    cluster.wait_until_ready(3)
    assert machine.run(f"{curl_s3('app:app-secret')} {ENDPOINT}/written/a") == "hello"


def test_an_upgrade_stops_no_member_that_another_one_needs(
    machine: Machine, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(3)
    install(machine)
    cluster.wait_until_ready(3)
    machine.run("touch hold-store-1 hold-store-2\nkubectl delete pod store-1 store-2")
    machine.until("[ $(kubectl get statefulset/store -o jsonpath={.status.readyReplicas})0 -eq 0 ]")
    uid = cluster.list_uids()["store-0"]
    refusal = machine.attempt(f"{UPGRADE} --set nodes=1")
    assert "needs a reachable node to confirm" in refusal.stdout

    upgrade = machine.start(f"{UPGRADE} --set nodes=3,podLabels.team=a", log="logs/helm")
    log = cluster.wait_for_log("store-post-upgrade-*", "store-0 reports quorum_lost.")
    machine.run(re.findall(r"`(kubectl [^`]* logs .*?)`", log)[0])
    assert cluster.list_uids()["store-0"] == uid
    machine.run("rm hold-*")
    assert upgrade.wait(DEADLINE_S) == 0
    assert cluster.list_uids()["store-0"] != uid
