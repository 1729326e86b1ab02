"""Enforces the decisions on the operations of one request, and repeats them before a write."""

from msgspec.structs import replace

from dynamo.features.access.authorizer import Authorizer
from dynamo.features.access.guest_writes import GuestWrites
from dynamo.features.access.private_responses import mark_limited
from dynamo.features.access.refusals import explain_refusal, explain_session_limit
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.http.request import Request


class Enforcer:
    """Raises `AccessDenied` for refused operations, and remembers those that need a recheck."""

    def __init__(self, authorizer: Authorizer, guest_writes: GuestWrites, request: Request) -> None:
        self._authorizer = authorizer
        self._guest_writes = guest_writes
        self._granted_operations: list[AccessOperation] = []
        self.is_provisional = request.body.is_arriving

    def require(self, operation: AccessOperation, request: Request) -> None:
        self._enforce(operation)
        self.record_allowed(operation, request)

    def record_allowed(self, operation: AccessOperation, request: Request) -> None:
        """Keep an operation for `confirm`, if its body is still arriving or its bucket missing."""
        mark_limited(request, operation)
        if (self.is_provisional and request.body.is_arriving) or not operation.bucket.exists:
            self.is_provisional = True
            self._granted_operations.append(operation)

    def confirm(self, request: Request) -> None:
        """Check the client's credential and the recorded operations again."""
        client = self._authorizer.client
        sources = self._authorizer.sources
        if client.session is None:
            sources.credentials.require_unrevoked(client, request)
        else:
            # As on AWS, an upload that began in time may finish after the expiry.
            is_upload = any(each.action == "PutObject" for each in self._granted_operations)
            started_at = self._granted_operations[0].now if is_upload else None
            sources.credentials.open_session(client.session.id, client.session_token, started_at)
        for operation in self._granted_operations:
            self._enforce(replace(operation, bucket=sources.buckets.get(operation.bucket.name)))

    def _enforce(self, operation: AccessOperation) -> None:
        authorizer = self._authorizer
        if authorizer.is_allowed(operation):
            return
        if (error := explain_session_limit(authorizer.client, operation)) is not None:
            raise error
        action = ACTIONS.get(operation.action)
        file = operation.bucket.name, operation.key
        if action is not None and action.replaces and self._guest_writes.is_guest(*file):
            self._guest_writes.require_free(*file)
            if authorizer.is_allowed(replace(operation, is_key_free=True)):
                return
        raise explain_refusal(authorizer, operation)
