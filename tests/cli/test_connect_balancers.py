"""Tests of `dynamo connect nginx|haproxy`. Those in tests/live run the programs."""

import re
import ssl
from pathlib import Path

import pytest

from dynamo.api.cluster import MemberJson
from dynamo.cli.balancers import haproxy
from dynamo.cli.balancers.discovery import UNKNOWN_NAME, find_upstreams
from dynamo.cli.balancers.upstreams import Upstream, Upstreams
from dynamo.cli.commands import connect
from dynamo.config.client_certificates import issue_server_certificate
from tests.support.replies import build
from tests.support.scripted_node import member, run_command

CONF = Path(__file__).parents[2] / "conf"


@pytest.mark.parametrize("file", ["nginx/dynamo.conf", "haproxy/haproxy.cfg"])
def test_the_files_in_conf_are_the_output_for_the_nodes_of_the_readme(store, file):
    store.members = [
        member(f"n{n}", api=f"127.0.0.1:800{n}", s3=f"127.0.0.1:900{n}", liveness=liveness)
        for n, liveness in ((3, "dead"), (1, "alive"), (2, "left"))
    ]
    result = run_command("connect", file.partition("/")[0], url=store.url)
    assert result.stdout == (CONF / file).read_text()


def test_haproxy_offers_no_http_2_on_a_tls_port():
    """Since 2.8 it does by default."""
    lines = (CONF / "haproxy/haproxy.cfg").read_text().splitlines()
    tls_ports = [line for line in lines if " bind " in line and " ssl " in line]
    assert [line.endswith(" alpn http/1.1") for line in tls_ports] == [True, True]


@pytest.mark.parametrize("program", ["nginx", "haproxy"])
def test_a_cluster_without_s3_gets_no_s3_port(store, program):
    printed = run_command("connect", program, url=store.url).stdout
    assert (":8080" in printed, ":9080" in printed) == (True, False)
    assert run_command("connect", program, "--s3", "127.0.0.1:1", url=store.url).exit_code == 2


def test_haproxy_waits_as_long_for_a_tls_handshake_as_for_a_response():
    text = haproxy.render_config(Upstreams([Upstream("n1", "127.0.0.1:8001", "")], "localhost"))
    response, *_ = re.findall(r"timeout server (\w+)", text)
    assert re.findall(r"timeout connect (\w+)", text) == [response]


def test_node_names_become_distinct_words():
    nodes = find_upstreams(
        [build(MemberJson, member(name)) for name in ("a b", "a#b")], is_https=False
    ).nodes
    assert [node.name for node in nodes] == ["a_b", "a_b_"]


@pytest.mark.parametrize(
    ("handshakes", "name"),
    [
        ([["localhost", "n0"], TimeoutError()], "localhost"),
        ([["n0", "store.example.com"], ["n1", "store.example.com"]], "store.example.com"),
        ([["n0"], ["n1"]], UNKNOWN_NAME),
        ([TimeoutError(), ConnectionRefusedError()], UNKNOWN_NAME),
        ([ssl.SSLError(), TimeoutError()], ""),
    ],
)
def test_remote_nodes_are_verified_by_a_name_that_all_cover(monkeypatch, handshakes, name):
    def get_certificate(address, timeout):
        if isinstance(outcome := handshakes[address[1] - 1], OSError):
            raise outcome
        return issue_server_certificate("secret", "demo", outcome, 1.7e9).certificate.decode()

    monkeypatch.setattr(ssl, "get_server_certificate", get_certificate)
    members = [build(MemberJson, name=f"n{port}", api=f"192.0.2.1:{port}") for port in (1, 2)]
    assert find_upstreams(members, is_https=False).tls_name == name


@pytest.mark.parametrize(
    ("options", "nginx", "servers"),
    [
        ((), "/usr/sbin/nginx", ["192.0.2.1:8001", "0.0.0.0:8001 down"]),
        ((), None, ["n1:8001", "n2:8001"]),
        (("--resolver", "192.0.2.53"), None, ["n1:8001 resolve", "n2:8001 resolve"]),
    ],
)
def test_nginx_gets_host_names_or_their_addresses(store, monkeypatch, options, nginx, servers):
    nodes = [Upstream(name, f"{name}:8001", "") for name in ("n1", "n2")]
    monkeypatch.setattr(connect, "find_upstreams", lambda *_, **__: Upstreams(nodes))
    monkeypatch.setattr(connect, "resolve_names", lambda _: {"n1": "192.0.2.1"})
    monkeypatch.setattr("shutil.which", lambda *_, **__: nginx)
    printed = run_command("connect", "nginx", *options, url=store.url).stdout
    assert re.findall(r"(?m)^ +server (.+);", printed)[:2] == servers
    assert ("resolver 192.0.2.53 " in printed) == bool(options)


@pytest.mark.parametrize(("program", "resolver"), [("haproxy", "192.0.2.53"), ("nginx", "a; b")])
def test_a_wrong_resolver_is_rejected(store, program, resolver):
    assert run_command("connect", program, "--resolver", resolver, url=store.url).exit_code == 2


def test_haproxy_sends_the_name_that_it_verifies_and_not_the_host_of_the_client():
    config = haproxy.render_config(Upstreams([Upstream("n1", "192.0.2.1:8001", "")], "localhost"))
    assert " verifyhost localhost sni str(localhost)\n" in config
