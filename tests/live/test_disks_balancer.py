"""Tests of the balancer in conf/compose/disks, with stand-ins for a node and the network's DNS."""

from contextlib import ExitStack

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.names import dns, hosts, server
from twisted.web.resource import Resource
from twisted.web.server import Site

from tests.support.balancers import Balancer
from tests.support.launcher import ROOT

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux", "haproxy")]


class ReadyNode(Resource):
    isLeaf = True

    def render(self, request):
        return b""


@pytest_twisted.ensureDeferred
async def test_a_node_on_ipv4_is_reached_although_its_name_has_an_ipv6_address(tmp_path):
    balancer = Balancer("haproxy", tmp_path)
    port = balancer.ports[8080]
    node = ReadyNode()
    (tmp_path / "hosts").write_text("127.0.0.2 nodes\n::1 nodes\n")
    names = server.DNSServerFactory(clients=[hosts.Resolver(bytes(tmp_path / "hosts"))])
    with ExitStack() as stack:
        stack.callback(reactor.listenTCP(port, Site(node), interface="127.0.0.2").stopListening)
        dns_port = reactor.listenUDP(0, dns.DNSDatagramProtocol(names), interface="127.0.0.1")
        stack.callback(dns_port.stopListening)
        stack.callback(balancer.stop)
        config = (ROOT / "conf/compose/disks/haproxy.cfg").read_text()
        config = config.replace(":8001", ":8080").replace(":9001", ":9080")
        config = config.replace("port 8001", f"port {port}")
        name_server = f"nameserver test 127.0.0.1:{dns_port.getHost().port}"
        # This returns once a request has reached the node.
        await balancer.start(config.replace("parse-resolv-conf", name_server))
