"""Builds a node's client-facing ports: the REST API, S3 and the admin port."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from dynamo.config import Address, Config
from dynamo.config.client_certificates import issue_chain
from dynamo.features.access.proxies import OpenNodeGuard
from dynamo.features.access.rest_cors import RestCorsPolicy
from dynamo.features.access.service import AccessControl
from dynamo.features.s3.error_responses import describe_api_port_error, describe_error
from dynamo.features.secret_rotation.member import MemberSecrets
from dynamo.features.website.hosts import WebsiteHostResolver
from dynamo.http.browser_guard import Guard, find_subdomain, make_rest_guard, make_s3_guard
from dynamo.http.certificates import (
    ReloadingCertificate,
    SelfIssuedCertificate,
    load_client_port_cert,
)
from dynamo.http.client_ports import ClientPorts
from dynamo.http.errors import HttpResponse
from dynamo.http.forwarded import TrustedProxies
from dynamo.http.gate import Gate, NoAdminGate
from dynamo.http.optional_tls import OptionalTlsFactory
from dynamo.http.request_head import RequestHead
from dynamo.http.router import MINIO_HEALTH_PATHS
from dynamo.http.routes import ApiRoutes
from dynamo.http.site import Site
from dynamo.http.tls import TlsAcceptor
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.kernel import Kernel
lazy from dynamo.features.s3.access.cors import S3RefusalCors


def build_client_ports(
    kernel: Kernel,
    certificate: ReloadingCertificate | SelfIssuedCertificate | None,
    access: AccessControl,
    apps: Sequence[ApiRoutes],
    s3: ApiRoutes | None,
    trusted_proxies: Sequence[str],
) -> ClientPorts:
    """Build the ports without opening them. `s3` is None without an S3 port."""
    gate: Gate | None = access.gate
    settings = kernel.settings
    make_site = kernel.limits.build_client_site
    reactor = kernel.env.reactor
    listen = settings.listen
    api_guard, s3_guard = _build_guards(kernel, access)
    sites: list[tuple[Address, Site]] = []
    node = settings.node.host
    describe_api_error = partial(describe_api_port_error, node=node if gate is None else "")
    cors = RestCorsPolicy(kernel.coordinator, requires_keys=gate is not None)
    if listen.admin is not None:
        sites.append((listen.admin, make_site(apps, api_guard, gate, describe_api_error)))
        gate = NoAdminGate(gate)
    api_site = make_site(apps, api_guard, gate, describe_api_error)
    api_site.cors = api_site.refusal_cors = cors
    sites.append((listen.api, api_site))
    for _, site in sites:
        site.describe_authenticated_error = partial(describe_api_port_error, node=node)
        if access.gate is not None:
            site.charge_to_key = access.gate.limits.charge_early
    if listen.s3 is not None and s3 is not None:
        sites.append((listen.s3, _build_s3_site(kernel, access, s3, s3_guard)))
    for _, site in sites:
        site.trusted_proxies = TrustedProxies(trusted_proxies)
        site.describe_error = partial(_describe_with_advice, access, site.describe_error)

    def make_factory(site: Site) -> Any:
        if certificate is None:
            return site
        # Plain HTTP is allowed for local clients, such as health checks, and when access control is
        # off. Other plain requests get an HTTP error.
        accepts_plaintext = settings.tls.cert is None or not settings.tls.required
        return OptionalTlsFactory(
            site, TlsAcceptor(certificate), reactor, lambda: accepts_plaintext, site.connections
        )

    return ClientPorts(reactor, sites, make_factory)


def _describe_with_advice(
    access: AccessControl,
    describe: Callable[[BaseException, bytes], HttpResponse],
    error: BaseException,
    path: bytes,
) -> HttpResponse:
    access.add_advice(error)
    return describe(error, path)


def _build_s3_site(kernel: Kernel, access: AccessControl, s3: ApiRoutes, guard: Guard) -> Site:
    site = kernel.limits.build_client_site([s3], guard, None, describe_error)
    host_names = site_hosts(kernel).names
    site.refusal_cors = S3RefusalCors(kernel.storage.buckets, host_names)
    if access.gate is not None:
        site.charge_to_key = partial(access.gate.limits.charge_early, s3_hosts=host_names)
    return site


def _build_guards(kernel: Kernel, access: AccessControl) -> tuple[Guard, Guard]:
    """Return the guards of the API and S3 ports against other sites and unexpected proxies."""
    settings = kernel.settings
    listen = settings.listen
    advertise = settings.advertise
    names = settings.host_names
    api_ports = {f":{port.port}" for port in (listen.api, listen.admin, advertise.api) if port}
    s3_ports = {f":{port.port}" for port in (listen.s3, advertise.s3) if port}
    websites = site_hosts(kernel)
    api_guard = make_rest_guard(names, s3_ports - api_ports)
    s3_guard = make_s3_guard(names, api_ports - s3_ports, websites.is_custom_domain)
    if not access.refuses_proxies:
        return api_guard, s3_guard
    return (
        OpenNodeGuard(api_guard, _is_api_health_check, access.proxy_problems),
        OpenNodeGuard(s3_guard, partial(_is_s3_health_check, websites), access.proxy_problems),
    )


def _is_api_health_check(head: RequestHead) -> bool:
    return head.path in (b"/healthz", b"/readyz")


def _is_s3_health_check(websites: WebsiteHostResolver, head: RequestHead) -> bool:
    """Return True for one of MinIO's health checks, unless the path could name a file."""
    is_signed = b"authorization" in head.fields or b"Signature=" in head.query
    if head.path not in MINIO_HEALTH_PATHS or head.method not in (b"GET", b"HEAD") or is_signed:
        return False
    host_bucket = find_subdomain(head.fields.get(b"host", b""), websites.names)
    return not (host_bucket or websites.is_custom_domain(head))


def site_hosts(kernel: Kernel) -> WebsiteHostResolver:
    """Return the resolver from Host headers to static website buckets."""
    names = frozenset(name.lower() for name in (*kernel.settings.host_names, "localhost"))
    return WebsiteHostResolver(kernel.storage.buckets, names)


def client_certificate(
    config: Config, secrets: MemberSecrets, env: Environment
) -> ReloadingCertificate | SelfIssuedCertificate | None:
    """Return the node's client-facing certificate, or None without TLS.

    Raise `BadCertificate` if the operator's files do not work.
    """
    if config.tls.cert is not None and config.tls.key is not None:
        files = config.tls.cert, config.tls.key
        return ReloadingCertificate(
            files, partial(load_client_port_cert, *files), env.reactor.seconds
        )
    if not secrets.certificate_secrets:
        return None
    name = config.cluster.name
    hosts = ("localhost", "127.0.0.1", "::1", *config.host_names)
    certificate = SelfIssuedCertificate(
        lambda: issue_chain(secrets.certificate_secrets, name, hosts, env.wall_clock()),
        env.reactor.seconds,
    )
    secrets.on_change = certificate.renew
    return certificate
