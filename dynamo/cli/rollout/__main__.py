"""Runs a job of the Helm chart, in a pod that has the image and the settings of the new nodes."""

import os
import ssl
from collections.abc import Mapping
from http.client import HTTPSConnection
from pathlib import Path

import click

from dynamo.cli.rollout.apply import apply_file
from dynamo.cli.rollout.kubernetes import StatefulSet
from dynamo.cli.rollout.nodes import Nodes
from dynamo.cli.rollout.steps import Rollout
from dynamo.cli.rollout.waiting import Waiter
from dynamo.cli.root import MainCommand
from dynamo.client.failure import Failure
from dynamo.client.login import read_ca
from dynamo.client.node_client import READ_TIMEOUT_S, REAL_TIME
from dynamo.common.paths import is_file
from dynamo.config import Config, ConfigError, load
from dynamo.config.client_certificates import derive_client_ca_pems

SERVICE_ACCOUNT_DIR = Path("/var/run/secrets/kubernetes.io/serviceaccount")


@click.command(cls=MainCommand)
@click.argument("phase", type=click.Choice(["pre", "post", "apply"]))
@click.option("--conf", required=True, help="The configuration file of the image.")
@click.option("--name", required=True, help="The name of the StatefulSet.")
@click.option("--domain", required=True, help="The DNS suffix of the pods' host names.")
@click.option("--nodes", required=True, type=int, help="The number of nodes after the upgrade.")
@click.option("--file", default="-", help="The file for `dynamo apply`.")
@click.option("--force", is_flag=True, help="Pass --force to `dynamo apply`.")
@click.option("--yes", is_flag=True, help="Pass --yes to `dynamo apply`.")
def command(
    phase: str, conf: str, name: str, domain: str, nodes: int, file: str, force: bool, yes: bool
) -> None:
    """Check an upgrade before it changes anything (pre), replace the pods (post), or apply a file.

    With --reuse-values, a later chart may run an earlier image, so the options of an upgrade must
    not change.
    """
    try:
        config = load(conf, host_name=name, environ=os.environ)
    except ConfigError as error:
        raise Failure(t"A node would not start with the new settings: {error:lines}") from None
    authorities = read_authorities(config, os.environ)
    cluster = Nodes(domain, config.listen.api.port, config.cluster.admin_token or "", authorities)
    if phase == "apply":
        pods = [f"{name}-{ordinal}" for ordinal in range(nodes)]
        waiter = Waiter(REAL_TIME, namespace=domain.split(".")[1], pod=pods[0])
        apply_file(
            cluster,
            pods,
            waiter,
            [file, *(["--force"] if force else []), *(["--yes"] if yes else [])],
        )
    elif phase == "pre":
        Rollout(_find_stateful_set(name), cluster, REAL_TIME).prepare(nodes)
    else:
        Rollout(_find_stateful_set(name), cluster, REAL_TIME).replace_pods()


def read_authorities(config: Config, environ: Mapping[str, str]) -> str:
    """Return the generated CAs, which outdated pods may still use, and that of `tls.cert`."""
    authorities = derive_client_ca_pems(config.cluster.secrets, config.cluster.name).decode()
    if config.tls.cert is not None and is_file(path := environ.get("DYNAMO_CA", "")):
        authorities += read_ca(path)
    return authorities


def _find_stateful_set(name: str) -> StatefulSet:
    host = os.environ["KUBERNETES_SERVICE_HOST"]
    port = int(os.environ["KUBERNETES_SERVICE_PORT"])
    context = ssl.create_default_context(cafile=SERVICE_ACCOUNT_DIR / "ca.crt")
    # Python's default refuses the authorities of many older clusters.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return StatefulSet(
        name,
        (SERVICE_ACCOUNT_DIR / "namespace").read_text(),
        lambda: HTTPSConnection(host, port, timeout=READ_TIMEOUT_S, context=context),
        (SERVICE_ACCOUNT_DIR / "token").read_text,
    )


if __name__ == "__main__":
    command()
