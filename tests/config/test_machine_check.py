"""Settings that are valid but cannot work on this machine are refused with one line that names the
key."""

import socket
from typing import Any

import pytest

from dynamo.config import Config, ConfigError, build
from dynamo.config.machine_check import check_usable
from tests.support.processes import free_ports

LISTEN = {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}


def listening(**changed: str) -> Config:
    """Return a configuration with free ports, except for `changed`."""
    api, cluster = free_ports(2)
    free = {"api": f"127.0.0.1:{api}", "cluster": f"127.0.0.1:{cluster}"}
    return build({"listen": {**free, **changed}})


def test_a_host_name_to_listen_on_is_resolved() -> None:
    """UDP can only listen on an IP address. Other nodes still use the name."""
    config = listening(cluster=f"localhost:{free_ports(1)[0]}")
    usable = check_usable(config, "n.yaml")
    assert usable.listen.cluster == ("127.0.0.1", config.listen.cluster.port)
    assert usable.advertise.cluster.host == "localhost"


@pytest.mark.parametrize(
    ("address", "why"),
    [
        ("no-such-host.invalid:7001", "no-such-host.invalid has no IP address"),
        ("192.0.2.1:7001", "192.0.2.1:7001 is not an address of this machine"),
    ],
)
def test_an_address_of_another_machine_is_rejected(address: str, why: str) -> None:
    with pytest.raises(ConfigError) as refused:
        check_usable(listening(cluster=address), "n.yaml")
    assert str(refused.value).startswith(f"n.yaml: listen.cluster: {why}")


@pytest.mark.parametrize(
    ("key", "kind"),
    [
        ("api", socket.SOCK_STREAM),
        ("cluster", socket.SOCK_STREAM),
        ("cluster", socket.SOCK_DGRAM),
    ],
)
def test_a_port_in_use_is_rejected(key: str, kind: socket.SocketKind) -> None:
    """This happens if the same node is started twice."""
    with socket.socket(socket.AF_INET, kind) as other:
        other.bind(("127.0.0.1", 0))
        if kind is socket.SOCK_STREAM:
            other.listen()
        config = listening(**{key: f"127.0.0.1:{other.getsockname()[1]}"})
        with pytest.raises(ConfigError, match=rf"listen.{key}: .* is in use by another process"):
            check_usable(config, "n.yaml")


@pytest.mark.parametrize(
    ("section", "values"),
    [
        ("node", {"weight": 1e308}),
        ("gossip", {"probe_interval": 1e-9}),
        ("gossip", {"gossip_fanout": 10**12}),
        ("replication", {"n": 10**12}),
        ("repair", {"interval": 1e300}),
        ("limits", {"request_timeout": 1e-9}),
        ("advertise", {"cluster": "a" * 250 + ":1", "api": "b" * 250 + ":1"}),
    ],
)
def test_a_value_that_cannot_work_is_rejected(section: str, values: dict[str, Any]) -> None:
    """It would keep the node busy for ever, or fit into no message."""
    with pytest.raises(ConfigError) as refused:
        build({"listen": LISTEN, section: values})
    assert refused.value.key in (f"{section}.{next(iter(values))}", "node.name")


def test_invalid_address_from_the_environment_names_its_variable() -> None:
    config = listening(cluster="192.0.2.1:7001")
    environ = {"DYNAMO_LISTEN_CLUSTER": "192.0.2.1:7001"}
    with pytest.raises(ConfigError, match=r"^environment: DYNAMO_LISTEN_CLUSTER: 192"):
        check_usable(config, "n.yaml", environ)
