"""Creates the key and the buckets of the section `bootstrap`, once the node has joined.

Each step is idempotent, so any number of nodes may take it at once. None undoes an operator's
change: a revoked key stays revoked, and a rotated one keeps its secret. A former bootstrap key is
reported but not revoked, because clients or the configuration of another node may still use it.
"""

from collections.abc import Iterator
from contextlib import suppress
from shlex import quote

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.api.problems import Remedy
from dynamo.config.schema import BootstrapConfig
from dynamo.errors import BadRequest, BucketExists, DynamoError
from dynamo.features.access.keys import AccessKeyManager, KeyExists, NoSuchKey
from dynamo.features.access.rules.entries import ALL_BUCKETS, Right, key_entry_name
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.entries import BOOTSTRAP_PREFIX
from dynamo.log import make_logger
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.runtime.repeater import Repeater
from dynamo.text.bucket_kinds import S3_PROPERTIES

RETRY_S = 0.1

log = make_logger()


@attrs.define(eq=False, repr=False)
class Bootstrapper:
    config: BootstrapConfig
    keys: AccessKeyManager
    coordinator: Coordinator
    clock: IReactorTime

    _is_done: bool = False
    _last_error: str = ""
    """The error from the last failed attempt."""

    _retrier: Repeater = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._is_done = not (self.config.key_id or self.config.buckets)
        self._retrier = Repeater(self.clock, self._attempt)

    def start(self) -> None:
        if not self._is_done:
            self._retrier.wake()

    def stop(self) -> None:
        self._retrier.stop()

    async def _attempt(self) -> float | None:
        if not self.coordinator.view.joined:
            return RETRY_S
        try:
            if not self._is_done:
                await self._create_key_and_buckets()
            if self.config.key_id:
                await self._grant_ownership(self.config.key_id)
                await self._record_bootstrap_key(self.config.key_id)
        except DynamoError as error:
            if isinstance(error, BadRequest) and self._last_error != str(error):
                log.warn("This node cannot become ready. {why}", why=str(error))
            self._last_error = str(error)
            return 10 * RETRY_S
        self._is_done = True
        for problem in self.problems():
            log.warn("{says} {means}", says=problem.says, means=problem.means)
        return None

    async def _create_key_and_buckets(self) -> None:
        if self.config.key_id:
            await self._make_key(self.config.key_id)
        for name in self.config.buckets:
            await self._make_bucket(name)

    async def _make_key(self, key_id: str) -> None:
        if await self._has_never_existed(key_entry_name(key_id)):
            with suppress(KeyExists):
                await self.keys.make(
                    key_id,
                    None,
                    create_buckets=True,
                    key_id=key_id,
                    secret=self.config.key_secret,
                    reuses_id=True,  # Restored buckets may name it. It owns all buckets anyway.
                )

    async def _grant_ownership(self, key_id: str) -> None:
        """Make the key own all buckets."""
        right = Right(ALL_BUCKETS, key_id, "owner")
        # A key with a different secret may belong to another user who chose the same ID.
        if self._has_configured_key() and await self._has_never_existed(right.entry_name):
            with suppress(NoSuchKey):
                await self.keys.allow(right)

    async def _record_bootstrap_key(self, key_id: str) -> None:
        if self._has_configured_key() and not self._has_recorded_secret(key_id):
            self._is_done = True  # Readiness does not wait for a majority just for this record.
            content = BucketProperties(entry=self.keys.table.keys[key_id].secret)
            await self.coordinator.buckets.create_or_update(
                BOOTSTRAP_PREFIX + key_id, content, change=True
            )

    def _has_recorded_secret(self, key_id: str) -> bool:
        """Return True if a key still has the secret that `bootstrap` once configured."""
        record = self.coordinator.buckets.table.get(BOOTSTRAP_PREFIX + key_id)
        if not record.exists:
            return False
        recorded_secret = self.keys.sealing.unseal(key_id, record.properties.entry)
        return recorded_secret == self._secret_of(key_id)

    def _secret_of(self, key_id: str) -> str | None:
        """Return the secret of a key, even of a disabled one. Raises `NotReady`."""
        key = self.keys.table.keys.get(key_id)
        return None if key is None else self.keys.sealing.unseal(key_id, key.secret)

    async def _has_never_existed(self, name: str) -> bool:
        """Return True if an entry has never existed."""
        buckets = self.coordinator.buckets
        return not (
            buckets.table.get(name).generation or (await buckets.read_latest(name)).generation
        )

    async def _make_bucket(self, name: str) -> None:
        if self.coordinator.buckets.table.get(name).exists:
            return
        owner = self.config.key_id if self._has_configured_key() else None
        properties = BucketProperties(**S3_PROPERTIES, owner=owner or "")
        with suppress(BucketExists):
            await self.coordinator.create_bucket(name, properties)

    def _has_configured_key(self) -> bool:
        """Return True if the key exists with the configured secret. Raise `NotReady`."""
        secret = self._secret_of(self.config.key_id or "")
        return secret is not None and secret == self.config.key_secret

    def problems(self) -> Iterator[Problem]:
        """Report differences between the `bootstrap` configuration and the cluster."""
        node = host_of(self.coordinator.view.name)
        key_id = self.config.key_id
        if not (self._is_done or self.coordinator.view.joined):
            return  # It has not begun, and the node reports why it does not serve.
        if not self._is_done:
            message = (
                f"{node} is still creating the key and the buckets of `bootstrap`. "
                f"{self._last_error}"
            )
            consequence = "The node is not ready until they exist."
            yield Problem("bootstrap", "warn", node, message.strip(), consequence, stops=True)
            return
        with suppress(DynamoError):
            if key_id and not self._has_configured_key():
                yield _describe_key_mismatch(
                    node, key_id, key_exists=key_id in self.keys.table.keys
                )
            for right in self.keys.table.rights(ALL_BUCKETS) if key_id else ():
                is_other_owner = right.right == "owner" and right.key_id != key_id
                if is_other_owner and self._has_recorded_secret(right.key_id):
                    yield _describe_former_key(node, right.key_id)


def _describe_former_key(node: str, key_id: str) -> Problem:
    return Problem(
        "bootstrap_former_key",
        "note",
        node,
        f"The former bootstrap key {key_id!r} is still valid and owns all buckets.",
        f"{node} now configures a different bootstrap key, which does not revoke the old one.",
        (
            Remedy("Revoke it.", f"dynamo key rm {quote(key_id)}"),
            Remedy("Or keep it with a new secret.", f"dynamo key rotate {quote(key_id)}"),
        ),
    )


def _describe_key_mismatch(node: str, key_id: str, *, key_exists: bool) -> Problem:
    quoted_id = quote(key_id)
    if key_exists:
        state = "has a different secret in the cluster, which remains valid"
        command = f"dynamo key rotate {quoted_id} --secret -"
    else:
        state = "was revoked"
        command = (
            f"dynamo key make {quoted_id} --id {quoted_id} --reuse-id --secret - --owner '*' "
            "--create-buckets"
        )
    return Problem(
        "bootstrap_key",
        "note",
        node,
        f"The key {key_id!r} in the section `bootstrap` of {node} {state}.",
        "Clients with the configured secret are rejected. A restart never changes a key.",
        (Remedy("Correct the section, or give the key the configured secret.", command),),
    )
