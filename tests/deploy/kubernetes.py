"""A real Kubernetes control plane on a test machine. `kubelet.py` runs its pods."""

import json
import shutil
import sys
from typing import Any

from tests.deploy.kubelet import API_ADDRESS, API_PORT, DNS_ADDRESS, KUBELET_PORT, TOKEN
from tests.deploy.machine import Machine, poll
from tests.support.launcher import ROOT
from tests.support.prerequisites import require

PROGRAMS = (
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubectl",
    "helm",
)
VOLUME_COUNT = 12
LOG_LINES = 25

_PREPARATION = f"""
ip address add {API_ADDRESS}/32 dev lo
ip address add {DNS_ADDRESS}/32 dev lo
printf 'nameserver {DNS_ADDRESS}\\nsearch cluster.local\\noptions ndots:5\\n' > /etc/resolv.conf
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout api.key -out api.crt \\
    -subj /CN=kubernetes -addext subjectAltName=IP:{API_ADDRESS}
openssl ec -in api.key -out accounts.key
echo {TOKEN},admin,1,system:masters > tokens.csv
kubectl config set-cluster test --server=https://{API_ADDRESS}:{API_PORT} \\
    --certificate-authority=api.crt
kubectl config set-credentials admin --token={TOKEN}
kubectl config set-context test --cluster=test --user=admin
kubectl config use-context test
"""

_API_SERVER = f"""
exec kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={API_ADDRESS} \\
    --secure-port={API_PORT} --tls-cert-file=api.crt --tls-private-key-file=api.key \\
    --token-auth-file=tokens.csv --authorization-mode=RBAC \\
    --service-cluster-ip-range=10.97.0.0/24 \\
    --service-account-issuer=https://kubernetes --service-account-key-file=accounts.key \\
    --service-account-signing-key-file=accounts.key \\
    --disable-admission-plugins=TaintNodesByCondition
"""

_API_PROBE = (
    f"curl --fail --cacert api.crt --oauth2-bearer {TOKEN} https://{API_ADDRESS}:{API_PORT}/readyz"
)
_CLIENT_OPTIONS = "--kubeconfig=.kube/config --leader-elect=false --secure-port=0"
_CONTROLLERS = (
    "statefulset,job,disruption,serviceaccount,garbagecollector,pvc-protection,"
    "persistentvolume-binder,endpointslice"
)

_KUBECTL = """#!/bin/bash
# The kubelet's stand-in lacks the protocol of `kubectl exec`.
if [[ "$*" =~ ^(-n\\ default\\ )?exec\\ (-it\\ )?([a-z0-9-]+)\\ --\\  ]]; then
    while [ "$1" != -- ]; do shift; done
    shift
    exec podman exec "${BASH_REMATCH[3]}" "$@"
fi
exec KUBECTL "$@"
"""


class Kubernetes:
    """A cluster of `machine_count` machines, whose pods all run on `machine`.

    Its commands run in the machine's folder, where `conf/helm` leads to the working tree's.
    """

    def __init__(self, machine: Machine, machine_count: int) -> None:
        require(*PROGRAMS, "openssl", "curl")
        self.machine = machine
        self.folder = machine.folder
        (self.folder / "conf").mkdir()
        (self.folder / "conf/helm").symlink_to(ROOT / "conf/helm")
        kubectl = self.folder / "bin/kubectl"
        kubectl.write_text(_KUBECTL.replace("KUBECTL", str(shutil.which("kubectl"))))
        kubectl.chmod(0o755)
        machine.run(_PREPARATION)
        machine.start("exec etcd --data-dir=etcd --unsafe-no-fsync", log="etcd.log")
        server = machine.start(_API_SERVER, log="api-server.log")
        poll(
            lambda: server.poll() or machine.attempt(_API_PROBE).returncode == 0,
            (self.folder / "api-server.log").read_text,
        )
        assert server.poll() is None, (self.folder / "api-server.log").read_text()
        manager = f"exec kube-controller-manager {_CLIENT_OPTIONS} --controllers={_CONTROLLERS}"
        machine.start(manager, log="controllers.log")
        machine.start(f"exec kube-scheduler {_CLIENT_OPTIONS}", log="scheduler.log")
        kubelet = f"exec {sys.executable} -u -m tests.deploy.kubelet {self.folder}"
        machine.start(kubelet, ROOT, log="kubelet.log")
        volumes = map(_make_volume, range(VOLUME_COUNT))
        self.create(*map(_make_machine, range(machine_count)), *volumes)

    def create(self, *objects: dict[str, Any]) -> None:
        (self.folder / "objects.json").write_text("\n".join(map(json.dumps, objects)))
        self.machine.run("kubectl create --validate=false --filename=objects.json")

    def get(self, *names: str) -> Any:
        return json.loads(self.machine.run(f"kubectl get --output=json {' '.join(names)}"))

    def list_node_pods(self) -> dict[str, Any]:
        pods = self.get("pods", "--selector=app.kubernetes.io/name=dynamo")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def list_uids(self) -> dict[str, str]:
        """Return what identifies each node's pod until it is replaced."""
        return {name: pod["metadata"]["uid"] for name, pod in self.list_node_pods().items()}

    def wait_until_ready(self, count: int, name: str = "store") -> None:
        condition = f"--for=jsonpath='{{.status.readyReplicas}}'={count}"
        self.machine.run(f"kubectl wait statefulset/{name} {condition} --timeout=9m")

    def read_log(self, pattern: str) -> str:
        """Return the output of the pods whose names match a glob pattern, even of deleted ones."""
        return "".join(path.read_text() for path in sorted(self.folder.glob(f"logs/{pattern}")))

    def wait_for_log(self, pattern: str, text: str) -> str:
        poll(lambda: text in self.read_log(pattern), lambda: self.read_log(pattern))
        return self.read_log(pattern)

    def print_logs(self) -> None:
        for path in (self.folder / "kubelet.log", *sorted(self.folder.glob("logs/*"))):
            print(f"--- {path.name}", *path.read_text().splitlines()[-LOG_LINES:], sep="\n")


def _make_machine(number: int) -> dict[str, Any]:
    name = f"m{number}"
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "status": {
            "capacity": {"cpu": 8, "memory": "16Gi", "pods": 110},
            "addresses": [{"type": "InternalIP", "address": API_ADDRESS}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": KUBELET_PORT}},
        },
    }


def _make_volume(number: int) -> dict[str, Any]:
    """The kubelet's stand-in ignores the path, and gives each claim a new folder."""
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": f"v{number}"},
        "spec": {
            "capacity": {"storage": "1Ti"},
            "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": f"/v{number}"},
        },
    }


def make_resource_definition(group: str, version: str, kind: str) -> dict[str, object]:
    """Return a stand-in for a controller's resource definition, which accepts any field."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{kind.lower()}s.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": f"{kind.lower()}s"},
            "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
        },
    }
