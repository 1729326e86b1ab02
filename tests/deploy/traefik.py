"""Traefik as the Ingress controller of a test cluster. As a program, this is its S3 client."""

import shlex
import subprocess
import sys
from collections.abc import Sequence

import boto3
from botocore.config import Config

from tests.deploy.kubernetes import Kubernetes, make_resource_definition

HOSTS = ("store.example.com", "s3.example.com", "written.s3.example.com")
KEYS = ("a//b", "a/../b", "../../a", "./a", "/a", "a/", "a%2Fb", "a;b?c#d\\e", "a b+\xe4~")
METADATA = {"user_id": "7", "a.b": "8"}
SLOW_UPLOAD_S = 70
"""This is above Traefik's default timeout."""

_KINDS = (
    *("IngressRoute", "IngressRouteTCP", "IngressRouteUDP", "Middleware", "MiddlewareTCP"),
    *("ServersTransport", "ServersTransportTCP", "TLSOption", "TLSStore", "TraefikService"),
)

_INGRESS_CLASS = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "IngressClass",
    "metadata": {"name": "traefik"},
    "spec": {"controller": "traefik.io/ingress-controller"},
}

_PREPARATION = f"""
echo 127.0.0.1 localhost {" ".join(HOSTS)} > hosts
mount --bind hosts /etc/hosts
openssl req -x509 -key api.key -out site.pem -subj /CN=site \\
    -addext subjectAltName=DNS:{",DNS:".join(HOSTS)}
kubectl create secret tls store-example-com --cert=site.pem --key=api.key
kubectl create secret tls s3-example-com --cert=site.pem --key=api.key
kubectl wait --for=condition=established crd --all
"""

_COMMAND = (
    "KUBECONFIG=.kube/config exec traefik --global.checkNewVersion=false "
    "--providers.kubernetesIngress --providers.kubernetesCRD "
    "--entryPoints.websecure.address=127.0.0.1:443 --entryPoints.websecure.http.tls=true"
)


def start_traefik(cluster: Kubernetes, arguments: Sequence[str]) -> None:
    """Serve `HOSTS` on the machine's loopback address, with the certificate `site.pem`."""
    definitions = (make_resource_definition("traefik.io", "v1alpha1", kind) for kind in _KINDS)
    cluster.create(_INGRESS_CLASS, *definitions)
    cluster.machine.run(_PREPARATION)
    cluster.machine.start(f"{_COMMAND} {shlex.join(arguments)}", log="logs/traefik")


def check_s3(ca_file: str) -> None:
    """Send the requests that proxies tend to damage."""
    session = boto3.Session("app", "app-secret", region_name="us-east-1")
    # Nodes refuse a path that begins with two slashes.
    for style, keys in (("virtual", {*KEYS} - {"/a"}), ("path", {*KEYS})):
        config = Config(s3={"addressing_style": style}, signature_version="s3v4")
        s3 = session.client(
            "s3", endpoint_url="https://s3.example.com", verify=ca_file, config=config
        )
        for key in keys:
            s3.put_object(Bucket="written", Key=key, Body=key.encode(), Metadata=METADATA)
            file = s3.get_object(Bucket="written", Key=key)
            assert file["Body"].read() == key.encode()
            assert {name.lower(): text for name, text in file["Metadata"].items()} == METADATA
        assert {file["Key"] for file in s3.list_objects_v2(Bucket="written")["Contents"]} == keys
    body = bytes(SLOW_UPLOAD_S * 100_000)
    url = s3.generate_presigned_url("put_object", {"Bucket": "written", "Key": "slow"})
    options = ("--limit-rate", "100000", "--request", "PUT", "--data-binary", "@-")
    subprocess.run(["curl", "--fail", "--cacert", ca_file, *options, url], input=body, check=True)
    assert s3.get_object(Bucket="written", Key="slow")["Body"].read() == body


if __name__ == "__main__":
    check_s3(sys.argv[1])
