"""Tests of how a node finds a request's client and public origin."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.config.parsing import build
from dynamo.config.schema import ConfigError
from dynamo.http.forwarded import RequestSource, TrustedProxies

PROXY = "10.0.0.1"
CLIENT = "192.0.2.7"
LISTEN = {"listen": {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}}


def find(peer, is_tls=False, **forwarded):
    fields = {f"x-forwarded-{k.lower()}".encode(): v.encode() for k, v in forwarded.items()}
    proxies = TrustedProxies(["10.0.0.0/24", "fd00::1"])
    return proxies.find_source(peer, is_tls, {b"host": b"store:8443", **fields})


@pytest.mark.parametrize("peer", [PROXY, f"::ffff:{PROXY}", "fd00::1"])
@pytest.mark.parametrize(
    ("chain", "address"),
    [
        (f"127.0.0.1, {CLIENT},10.0.0.2", CLIENT),
        ("10.0.0.3, 10.0.0.2", "10.0.0.3"),
        (f"{CLIENT}:4711", CLIENT),
        (f"::ffff:{CLIENT}", CLIENT),
        ("[2001:DB8::1]:4711", "2001:db8::1"),
        ("fe80::1%<b>", "fe80::1"),
        (f"{CLIENT}, unknown", ""),
        (f"{CLIENT},", ""),
    ],
)
def test_the_client_is_the_last_address_that_is_not_trusted(peer, chain, address):
    assert find(peer, For=chain).address == address


@given(st.text() | st.sampled_from([PROXY, "127.0.0.1", "https", "a," * 99]), st.booleans())
def test_a_client_cannot_change_its_address_or_claim_tls(claim, is_tls):
    scheme = "https" if is_tls else "http"
    for source in (
        find(CLIENT, is_tls, For=claim, Proto=claim, Host=claim),
        find(PROXY, For=f"{claim}, {CLIENT}", Proto=f"{claim}, {scheme}"),
        find(PROXY, For=f"{claim}, {CLIENT}, {PROXY}", Proto=f"{claim}, {scheme}, https"),
    ):
        assert (source.address, source.is_secure) == (CLIENT, is_tls)
        assert source.origin.endswith("://store:8443")


def test_without_headers_a_trusted_proxy_is_the_client():
    assert find(PROXY, is_tls=True) == RequestSource(PROXY, True, "https://store:8443")


def test_a_proxy_that_is_not_listed_can_only_upgrade_urls():
    expected = RequestSource(CLIENT, False, "https://store:8443", is_proxy=True)
    assert find(CLIENT, Proto="https") == expected
    assert find(CLIENT, is_tls=True, Proto="http").is_reported_insecure
    assert find(CLIENT, is_tls=True, Proto="http").origin == "https://store:8443"


@pytest.mark.parametrize(
    ("sent", "host"), [("public", "public"), ("store", "store:8443"), ("a/b", "store:8443")]
)
def test_a_trusted_proxy_can_name_another_host(sent, host):
    assert find(PROXY, is_tls=True, Proto="http", Host=sent).origin == f"http://{host}"


def test_the_setting_takes_a_list_as_text():
    config = build({**LISTEN, "http": {"trusted_proxies": "10.0.0.0/8, ::1"}})
    assert config.http.trusted_proxies == ("10.0.0.0/8", "::1")


@pytest.mark.parametrize("entry", ["balancer", "*", "10.0.0.1/8", "10.0.0.1:80", 10, None])
def test_the_setting_rejects_anything_but_addresses_and_networks(entry):
    with pytest.raises(ConfigError, match=r"http\.trusted_proxies: .* is not an IP address"):
        build({**LISTEN, "http": {"trusted_proxies": [PROXY, entry]}})
