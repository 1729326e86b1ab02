"""A complete store from the kernel and the REST API, without any feature."""

from pathlib import Path

from dynamo.http.browser_guard import make_rest_guard
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.extension_points import ExtensionPoints
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.settings import (
    Address,
    AdvertiseConfig,
    ClusterConfig,
    ListenConfig,
    NodeConfig,
    Settings,
)
from dynamo.rest.apps import rest_apps

API_PORT, CLUSTER_PORT = 8001, 7001


def start_node(name: str, ip: str, seed_ip: str, env: Environment) -> Kernel:
    """Start a node that joins the one at `seed_ip`, and serves the forms and `/v1`."""
    api, cluster = Address(ip, API_PORT), Address(ip, CLUSTER_PORT)
    settings = Settings(
        node=NodeConfig(name=name, data_dir=Path(name)),
        listen=ListenConfig(api=api, cluster=cluster),
        advertise=AdvertiseConfig(api=api, cluster=cluster),
        cluster=ClusterConfig(seeds=(Address(seed_ip, CLUSTER_PORT),), partitions=16),
    )
    kernel = Kernel(settings, env, ExtensionPoints())
    kernel.start()
    guard = make_rest_guard(settings.host_names)
    site = kernel.limits.build_client_site(rest_apps(kernel.coordinator), guard)
    env.reactor.listenTCP(API_PORT, site, interface=ip)
    return kernel
