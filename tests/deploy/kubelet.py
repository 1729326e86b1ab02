"""Stands in for the kubelets and the DNS of a Kubernetes cluster, in the namespace `default`.

A real kubelet changes settings of the whole machine. This one runs each scheduled pod in Podman,
reports its state, and serves its log. It runs on a test machine, and takes that machine's folder.
There, `logs/POD` has a pod's output, and a file `hold-POD` keeps its container from starting.
"""

import json
import socket
import ssl
import struct
import subprocess
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path
from threading import Thread
from typing import Any

from tests.deploy.pod_spec import ContainerOptions, MissingObject

API_ADDRESS = "10.96.0.1"
API_PORT = 6443
KUBELET_PORT = 10250
DNS_ADDRESS = "10.96.0.10"
DOMAIN = "default.svc.cluster.local"
TOKEN = "administrator"

POLL_S = 0.5
RESTART_DELAY_S = 10.0
FAILED_PROBES_MAX = 3


class Kubelet:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.pods: dict[str, Any] = {}
        """All pods by uid."""
        self.workers: dict[str, PodWorker] = {}
        self._context = ssl.create_default_context(cafile=folder / "api.crt")

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Return the response of the API server, or None if it refuses the request."""
        media_type = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{media_type}"}
        with closing(HTTPSConnection(API_ADDRESS, API_PORT, context=self._context)) as connection:
            content = None if body is None else json.dumps(body)
            connection.request(method, f"/api/v1/namespaces/default/{path}", content, headers)
            response = connection.getresponse()
            return json.load(response) if response.status < 300 else None

    def run_pods(self) -> None:
        addresses = (f"10.88.{1 + number // 200}.{10 + number % 200}" for number in count())
        while True:
            if listing := self.request("GET", "pods"):
                self.pods = {pod["metadata"]["uid"]: pod for pod in listing["items"]}
            for uid, pod in self.pods.items():
                if uid not in self.workers and pod["spec"].get("nodeName"):
                    self.workers[uid] = PodWorker(self, pod, next(addresses))
                    Thread(target=self.workers[uid].run, daemon=True).start()
            time.sleep(POLL_S)

    def resolve(self, name: str) -> list[str]:
        """Return the address of a pod or, in place of a service's own, those of its ready pods."""
        workers = [worker for worker in list(self.workers.values()) if worker.has_address]
        label = name.removesuffix(f".{DOMAIN}")
        if "." in label:
            return [worker.address for worker in workers if worker.host_name == name]
        service = self.request("GET", f"services/{label}")
        return [
            worker.address
            for worker in workers
            if service and worker.is_ready and not worker.is_deleted
            if service["spec"]["selector"].items() <= worker.labels.items()
        ]

    def serve_dns(self) -> None:
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind((DNS_ADDRESS, 53))
        while True:
            query, client = server.recvfrom(512)
            labels = []
            offset = 12
            while length := query[offset]:
                labels.append(query[offset + 1 : offset + 1 + length].decode().lower())
                offset += 1 + length
            addresses = self.resolve(".".join(labels))
            flags = 0x8580 if addresses else 0x8583
            is_for_ipv4 = query[offset + 2] == 1
            records = [
                struct.pack(">HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
                for address in addresses * is_for_ipv4
            ]
            header = query[:2] + struct.pack(">5H", flags, 1, len(records), 0, 0)
            server.sendto(header + query[12 : offset + 5] + b"".join(records), client)

    def serve_logs(self) -> None:
        logs = self.folder / "logs"

        class LogHandler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                """Answer /containerLogs/NAMESPACE/POD/CONTAINER."""
                self.send_response(200)
                self.end_headers()
                self.wfile.write((logs / self.path.split("/")[3]).read_bytes())

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.folder / "api.crt", self.folder / "api.key")
        server = ThreadingHTTPServer((API_ADDRESS, KUBELET_PORT), LogHandler)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.serve_forever()


class PodWorker:
    """Runs the container of a pod until the pod is deleted."""

    def __init__(self, kubelet: Kubelet, pod: Any, address: str) -> None:
        self.address = address
        self.labels = pod["metadata"]["labels"]
        self.has_address = False
        self.is_ready = False
        self._kubelet = kubelet
        self._pod = pod
        self._name = pod["metadata"]["name"]
        self._uid = pod["metadata"]["uid"]
        (self._container,) = pod["spec"]["containers"]
        self.host_name = f"{self._name}.{pod['spec'].get('subdomain')}.{DOMAIN}"

    @property
    def is_deleted(self) -> bool:
        pod = self._kubelet.pods.get(self._uid)
        return pod is None or "deletionTimestamp" in pod["metadata"]

    def run(self) -> None:
        while not self.is_deleted:
            if (self._kubelet.folder / f"hold-{self._name}").exists():
                self._pause(POLL_S)
                continue
            try:
                status = self._run_container()
            except MissingObject as error:
                print(self._name, "waits for", error)
                self._pause(RESTART_DELAY_S)
                continue
            if self._pod["spec"]["restartPolicy"] == "Never":
                self._report(
                    {"terminated": {"exitCode": status}}, "Failed" if status else "Succeeded"
                )
                self._pause(float("inf"))
            elif not self.is_deleted:
                self._report({"waiting": {"reason": "CrashLoopBackOff"}})
                self._pause(RESTART_DELAY_S)
        self.has_address = False
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._uid}}
        self._kubelet.request("DELETE", f"pods/{self._name}", options)

    def _pause(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline and not self.is_deleted:
            time.sleep(POLL_S)

    def _run_container(self) -> int:
        folder = self._kubelet.folder
        options = ContainerOptions(self._pod, folder, self._kubelet.request)
        arguments = [
            *("podman", "run", "--rm", f"--name={self._name}", f"--hostname={self._name}"),
            *(f"--ip={self.address}", f"--add-host={self.host_name}:{self.address}"),
            *(f"--env=KUBERNETES_SERVICE_HOST={API_ADDRESS}", "--no-healthcheck"),
            f"--env=KUBERNETES_SERVICE_PORT={API_PORT}",
            *options.list_arguments(),
        ]
        with (folder / "logs" / self._name).open("ab") as log:
            process = subprocess.Popen(arguments, stdout=log, stderr=log)
        self.has_address = True
        self._report({"running": {}})
        self._probe_while_running(process)
        grace_s = self._pod["spec"]["terminationGracePeriodSeconds"]
        while process.poll() is None:
            stop = ["podman", "stop", "--ignore", f"--time={grace_s}", self._name]
            subprocess.run(stop, capture_output=True, check=False)
            time.sleep(POLL_S)
        self.is_ready = False
        return process.returncode

    def _probe_while_running(self, process: subprocess.Popen[bytes]) -> None:
        probe = self._container.get("readinessProbe")
        failures = 0
        while process.poll() is None and not self.is_deleted:
            if probe:
                failures = 0 if self._passes(probe) else failures + 1
                is_ready = not failures or (self.is_ready and failures < FAILED_PROBES_MAX)
                if is_ready != self.is_ready:
                    self.is_ready = is_ready
                    self._report({"running": {}})
            self._pause(probe["periodSeconds"] if self.is_ready else POLL_S)

    def _passes(self, probe: Any) -> bool:
        ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        port = ports[probe["httpGet"]["port"]]
        connection = HTTPConnection(self.address, port, timeout=probe["timeoutSeconds"])
        with suppress(OSError, HTTPException), closing(connection):
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status == 200
        return False

    def _report(self, state: dict[str, Any], phase: str = "Running") -> None:
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        print(now, self._name, state, "ready" if self.is_ready else "unready")
        container = {key: self._container[key] for key in ("name", "image")}
        status = {
            "phase": phase,
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "conditions": [
                {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}
            ],
            "containerStatuses": [{**container, "ready": self.is_ready, "state": state}],
        }
        patch = {"metadata": {"uid": self._uid}, "status": status}
        self._kubelet.request("PATCH", f"pods/{self._name}/status", patch)


def main(folder: Path) -> None:
    (folder / "logs").mkdir()
    kubelet = Kubelet(folder)
    Thread(target=kubelet.serve_dns, daemon=True).start()
    Thread(target=kubelet.serve_logs, daemon=True).start()
    kubelet.run_pods()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
