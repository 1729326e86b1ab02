"""Builds the access control of a node."""

from collections.abc import Iterator
from functools import partial

from dynamo.config.first_start import Preparation
from dynamo.errors import AccessDenied
from dynamo.features.access.access_api import AccessApi
from dynamo.features.access.bucket_access_api import BucketAccessApi
from dynamo.features.access.credentials import Credentials
from dynamo.features.access.gate import AccessGate
from dynamo.features.access.key_limits import KeyLimits
from dynamo.features.access.keys import AccessKeyManager
from dynamo.features.access.keys_api import KeysApi
from dynamo.features.access.links_api import LinksApi
from dynamo.features.access.openapi import CredentialSchemes
from dynamo.features.access.policies_api import PoliciesApi
from dynamo.features.access.policy_problems import PolicyProblemSource
from dynamo.features.access.proxies import ProxyProblemSource
from dynamo.features.access.setup import AccessBootstrapTask
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.features.key_usage.recorder import KeyUseRecorder
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.membership import Membership
from dynamo.ops.cluster.host_status import host_statuses


class AccessControl:
    def __init__(self, kernel: Kernel, preparation: Preparation, sealing: SealingKeyring) -> None:
        self._kernel = kernel
        self._config = preparation.config
        config = preparation.config
        coordinator = kernel.coordinator
        view = kernel.cluster.view
        self.requires_keys = config.requires_keys
        self._may_be_meant_local = config.access is None and not config.is_exposed
        self.refuses_proxies = config.access == "local"
        self.proxy_problems = ProxyProblemSource(
            config.node.host, self.refuses_proxies and bool(config.http.trusted_proxies)
        )
        self.keys = AccessKeyManager(coordinator.buckets, sealing, kernel.env.random_bytes)
        self.setup = AccessBootstrapTask(
            preparation,
            self.keys,
            view,
            kernel.env.reactor,
            self.requires_keys,
            kernel.env.in_thread,
        )
        self.policy_problems = PolicyProblemSource(self.keys)
        self.proxy_problems.has_address_test = self.policy_problems.has_address_test
        self.security = CredentialSchemes(is_open=not self.requires_keys)
        self.credentials = Credentials(
            self.keys,
            kernel.cluster.agreed_clock,
            config.cluster.admin_token,
            config.cluster.metrics_token,
            requires_tls=bool(preparation.certificate_secrets),
            trusts_network=not config.tls.required,
            initial_admin_token=(preparation.starts_cluster and preparation.shared_admin_token)
            or None,
            usage=KeyUseRecorder(kernel, requires_keys=self.requires_keys),
        )
        gate = AccessGate(
            self.credentials,
            kernel.storage.buckets,
            view,
            KeyLimits(self.credentials, config.limits.key_share),
            coordinator,
            self.proxy_problems,
        )
        self.gate = gate if self.requires_keys else None

    def routes(self) -> tuple[ApiRoutes, ...]:
        """Return the routes for keys, grants, policies, presigned URLs and `/v1/access`."""
        config = self._config
        cluster = self._kernel.cluster
        keys_api = KeysApi(
            self.keys, self._kernel.coordinator, cluster.agreed_clock, self.policy_problems
        )
        s3 = None if config.advertise.s3 is None else str(config.advertise.s3)
        nodes = partial(_list_api_addresses, cluster.view)
        policies = PoliciesApi(self.keys, self.gate, cluster.agreed_clock)
        access = AccessApi(keys_api, s3, config.cluster.name, nodes)
        report = BucketAccessApi(self.keys.table, self._kernel.coordinator, cluster.agreed_clock)
        return keys_api.app, LinksApi().app, policies.app, access.app, report.app

    def add_advice(self, error: BaseException) -> None:
        """Name `access: local` in a denial, if a node on loopback does not set `access`."""
        if not (self._may_be_meant_local and isinstance(error, AccessDenied)):
            return
        if error.code in ("no_credentials", "unknown_key"):
            error.advice = "To serve this machine without keys, set `access: local` on the node."


def _list_api_addresses(view: Membership) -> Iterator[str]:
    """Yield the API addresses of live nodes, this node first."""
    nodes = sorted(host_statuses(view.members()), key=lambda node: node.name != host_of(view.name))
    return (node.api for node in nodes if node.liveness == "alive")
