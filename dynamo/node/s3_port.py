"""Assembles the S3 API. Imported only if `listen.s3` is set, because it is slow to load."""

from dynamo.features.identity.sts import SecurityTokenService
from dynamo.features.lifecycle import s3_operations as lifecycle
from dynamo.features.mirrors import s3_operations as mirrors
from dynamo.features.object_lock import s3_operations as object_lock
from dynamo.features.s3.api import S3Api
from dynamo.features.s3.minio.health import ClusterHealthChecker
from dynamo.features.s3.minio.routes import MinioRoutes
from dynamo.features.s3.store import S3Store
from dynamo.features.webhooks.s3_operations import NotificationOperations
from dynamo.features.website import s3_operations as website
from dynamo.features.website.server import WebsiteServer
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.node.client_ports import site_hosts
from dynamo.node.features import FeatureServices
from dynamo.ops.health.readiness import ReadinessCheck


def build_s3(kernel: Kernel, features: FeatureServices, readiness: ReadinessCheck) -> ApiRoutes:
    """Return the web application of the S3 port."""
    access = features.access
    identity = features.identity
    rng = kernel.env.fork_rng()
    notifications = NotificationOperations(features.webhooks, features.changes)
    store = S3Store(
        coordinator=kernel.coordinator,
        new_id=lambda: rng.randbytes(16).hex(),
        users=access.keys.table.keys,
        in_thread=kernel.env.in_thread,
        encryption=features.encryption,
        locks=object_lock.LockHeaderHooks(kernel.coordinator),
        expiry=lifecycle.ExpiryHeaderHooks(),
        events=notifications,
        usage=kernel.redundancy.s3_usage,
    )
    operations = (
        *object_lock.operations,
        *lifecycle.operations,
        *notifications.operations,
        *mirrors.operations,
        *website.operations,
    )
    hosts = site_hosts(kernel)
    sites = WebsiteServer(store, access.gate, hosts)
    health = ClusterHealthChecker(kernel.coordinator, kernel.redundancy)
    minio = MinioRoutes(kernel.coordinator, readiness, health)
    sts = SecurityTokenService(identity.sessions, identity.web_identity, access.gate)
    return S3Api(
        store, access.gate, hosts.names, operations, sites, minio, sts, access.add_advice
    ).app
