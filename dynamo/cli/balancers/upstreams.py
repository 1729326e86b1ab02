"""The nodes behind a load balancer."""

from collections.abc import Mapping
from ipaddress import ip_address
from typing import NamedTuple

CA_FILE = "/etc/dynamo/ca.pem"


class Upstream(NamedTuple):
    """One node. Its fields are safe to write into a configuration without quoting."""

    name: str
    api: str
    s3: str
    """The S3 address, or "" if the node has none."""


class Upstreams(NamedTuple):
    """The nodes of a cluster, and how to connect to them."""

    nodes: list[Upstream]
    tls_name: str = ""
    """A host name that the certificates of all nodes cover, or "" for plain HTTP."""

    resolver: str = ""
    """The DNS server with which nginx follows host names, or ""."""

    resolved: Mapping[str, str] | None = None
    """If set, nginx gets these IP addresses for host names. A missing name did not resolve."""

    @property
    def host_names(self) -> set[str]:
        addresses = (address for node in self.nodes for address in (node.api, node.s3))
        return set(map(find_host_name, addresses)) - {""}


def find_host_name(address: str) -> str:
    """Return the name in HOST:PORT, or "" if the host is fixed: an IP address or localhost."""
    host = address.rpartition(":")[0]
    try:
        ip_address(host.strip("[]"))
    except ValueError:
        return "" if host == "localhost" else host
    return ""
