"""Decides the operations of one client, from this node's keys and buckets and from stored files."""

from collections.abc import Sequence

import attrs
from msgspec.structs import replace

from dynamo.features.access.anonymous_access_cache import AnonymousAccessCache
from dynamo.features.access.credentials import Credentials, Principal
from dynamo.features.access.permissions import object_permissions
from dynamo.features.access.proxies import ProxyProblemSource
from dynamo.features.access.rules.decision import decide, policy_of
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, RequestOptions
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.bucket_table import BucketTable

_BRIEF_READ = RequestOptions(brief=True)


@attrs.define(eq=False, repr=False)
class AuthorizationSources:
    """The keys, buckets and files on which a node bases its decisions."""

    credentials: Credentials
    buckets: BucketTable
    coordinator: Coordinator
    proxy_problems: ProxyProblemSource
    anonymous_access: AnonymousAccessCache = attrs.field(factory=AnonymousAccessCache)

    async def find_file(
        self, bucket: str, key: str, version_id: str | None = None, options: RequestOptions = STRICT
    ) -> Sequence[Version]:
        get = self.coordinator.get
        read_result = await get(bucket, key, options=options, version_id=version_id or "")
        return read_result.record.siblings()


class Authorizer:
    """Decides for the client of one request. It raises no error for a refusal."""

    def __init__(self, sources: AuthorizationSources, client: Principal) -> None:
        self.sources = sources
        self.table = sources.credentials.keys.table
        self.client = client
        self.initial_policy = policy_of(self.table, client.key_id)
        """The key's policy when the request began."""

    def is_allowed(self, operation: AccessOperation) -> bool:
        if self.initial_policy is not None and self.client.key_id not in self.table.keys:
            return False  # A revocation during the request must not lift the key's Deny.
        return decide(self.table, operation).is_allowed

    def is_explicitly_denied(self, operation: AccessOperation) -> bool:
        return decide(self.table, operation).is_explicit_deny

    async def add_stored_permissions(self, operation: AccessOperation) -> AccessOperation:
        """Return an operation on a file with the file's ACL and tags. Any sibling may allow it."""
        if self.is_explicitly_denied(replace(operation, scope="unread")):
            return operation
        versions = await self.sources.find_file(
            operation.bucket.name, operation.key, operation.arguments.version_id, _BRIEF_READ
        )
        candidates = [replace(operation, stored=object_permissions(each)) for each in versions]
        return max(candidates, key=self.is_allowed, default=operation)

    async def is_refused_read_of_current_version(self, operation: AccessOperation) -> bool:
        """Under `/v1`, `s3:GetObject` suffices to read the current version by its id."""
        is_rest_read = operation.action == "GetObjectVersion" and not operation.s3_action
        if not is_rest_read or self.is_allowed(operation):
            return False
        read_result = await self.sources.coordinator.get(
            operation.bucket.name, operation.key, options=_BRIEF_READ
        )
        return read_result.version_id == operation.arguments.version_id
