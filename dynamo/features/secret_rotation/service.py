"""Starts cluster secret rotations, applies each step locally, and advances the steps.

The leader is the first member by name. It stores the next step once all members confirm the current
one. If several act as leader, the entry's ballots let only one succeed.

If hosts are excluded, the new secret is never stored in the replicated entry. The leader generates
it and pushes it to each recipient; members cannot request it.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import maybeDeferred, succeed

from dynamo.api.problems import Remedy
from dynamo.config.secret_folder import new_secret
from dynamo.errors import BucketExists, DynamoError, NotReady, OperationRefused, marking_rejections
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.features.secret_rotation.member import MemberSecrets
from dynamo.features.secret_rotation.messages import SecretDelivery, SecretsRead, SecretsReply
from dynamo.features.secret_rotation.rules import (
    ACCEPT,
    DROP,
    USE,
    SecretChange,
    fingerprint,
    secrets_for_step,
)
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of, hosts_of, is_first, member_name
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import SECRET_CHANGE
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.wire.secret_proof import PROOF_PREFIX
from dynamo.log import make_logger
from dynamo.ops.cluster.roster import describe_obstacle, list_absent_evicted, list_all_members
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.runtime.repeater import Repeater
from dynamo.text.phrases import format_names

POLL_S = 0.5
"""Polling interval during a rotation."""

REPLY_TIMEOUT_S = 3.0
"""Timeout for a member's reply."""

LINKED_MAX = 4
"""Intermediate authorities that stay valid for clients. Each adds a certificate to the chain."""

_change_decoder = msgspec.msgpack.Decoder(SecretChange)
log = make_logger()


class SecretRotator:
    """Runs secret rotations on one member."""

    def __init__(
        self, kernel: Kernel, local_secrets: MemberSecrets, sealing: SealingKeyring
    ) -> None:
        self.local_secrets = local_secrets
        self._kernel = kernel
        self._sealing = sealing
        self._buckets = kernel.coordinator.buckets
        self._view = kernel.cluster.view
        self._clock = kernel.env.reactor
        self._poller = Repeater(self._clock, self._poll)
        self.delivered_secret = ""
        """The secret that this member last received from the leader, or generated as leader."""

    def handlers(self) -> dict[Any, Any]:
        return {
            SecretsRead: lambda op: succeed(self.local_secrets.describe()),
            SecretDelivery: lambda op: maybeDeferred(self._receive_secret, op),
        }

    def start(self) -> None:
        """Watch the bucket table for current and future rotations."""
        self._buckets.table.watch_entries(self._on_entry)

    def stop(self) -> None:
        self._poller.stop()

    @property
    def latest(self) -> SecretChange | None:
        """The latest rotation known to this member, if any."""
        return _decode_change(self._buckets.table.get(SECRET_CHANGE))

    async def start_rotation(self, excluded_hosts: Collection[str]) -> None:
        """Start a rotation, or continue the current one, without `excluded_hosts`.

        Raises `OperationRefused`, `NotReady` and `QuorumNotMet`.
        """
        with marking_rejections():
            self._sealing.require_unlocked()
            previous = _decode_change(await self._buckets.read_latest(SECRET_CHANGE))
        if previous is not None and previous.step != DROP:
            if excluded_hosts:
                await self._exclude_hosts(previous, excluded_hosts)
            return
        for host in excluded_hosts:
            self._require_down(host)
        hosts = self._hosts()
        # An evicted node that is down misses the rotation, so the result must name it.
        excluded_hosts = tuple(dict.fromkeys((*excluded_hosts, *self.list_evicted_hosts())))
        await self._require_members_ready(previous, excluded_hosts)
        old_secret = self.local_secrets.current.secrets[0]
        requires_proof = self._kernel.cluster.requires_proof or (
            previous is not None and previous.requires_proof
        )
        next_secret = self._generate_secret(requires_proof=requires_proof)
        sealed_old = await self._seal(old_secret)
        sealed_new = await self._seal(next_secret)
        change = SecretChange(
            ACCEPT,
            fingerprint(old_secret),
            fingerprint(next_secret),
            sealed_new,
            sealed_old,
            requires_proof=requires_proof,
        )
        if previous is not None and previous.sealed_for_clients:
            change = replace(
                change,
                sealed_for_clients=previous.sealed_for_clients,
                sealed_linked=(*previous.sealed_linked, sealed_old)[-LINKED_MAX:],
            )
        await self._compare_and_swap(
            previous,
            self._add_exclusion(change, excluded_hosts, hosts) if excluded_hosts else change,
        )

    def _generate_secret(self, *, requires_proof: bool) -> str:
        prefix = PROOF_PREFIX if requires_proof else ""
        return prefix + new_secret(self._sealing.random_bytes)

    def _add_exclusion(
        self, change: SecretChange, excluded_hosts: Collection[str], hosts: Collection[str]
    ) -> SecretChange:
        """Exclude some of `hosts`. Require proofs if their certificates would still admit them."""
        change = change.exclude(excluded_hosts, hosts)
        has_own_ca = self._kernel.settings.cluster.tls.cert is not None
        if has_own_ca and change.needs_another_secret:
            return replace(change, requires_proof=True)
        return change

    async def _exclude_hosts(
        self, current_change: SecretChange, excluded_hosts: Collection[str]
    ) -> None:
        """Exclude hosts from the current rotation, whichever step it has reached by now."""
        for host in excluded_hosts:
            if host not in current_change.without:
                self._require_down(host)

        def edit(content: bytes) -> bytes:
            change = _change_decoder.decode(content)
            if change.step == DROP:
                raise NotReady("The rotation has just finished. Run the command again.")
            change = self._add_exclusion(change, excluded_hosts, self._hosts())
            if not change.recipients:
                raise _rotation_refused("That would exclude every node.")
            return msgspec.msgpack.encode(change)

        await self._buckets.change_system_entry(SECRET_CHANGE, edit)

    def excluded_hosts(self, change: SecretChange) -> tuple[str, ...]:
        """Return the hosts that a rotation neither waits for nor gives the new secret."""
        return change.list_excluded(self._hosts())

    def list_evicted_hosts(self) -> list[str]:
        """Return the evicted hosts that are down. No rotation waits for them."""
        return list_absent_evicted(self._view)

    async def retire_former_ca(self) -> None:
        """Switch client-facing certificates to the CA of the current secret."""
        change = _decode_change(await self._buckets.read_latest(SECRET_CHANGE))
        if change is not None:
            if change.step != DROP:
                raise _rotation_refused(
                    "A secret rotation is in progress. Wait until it has finished."
                )
            await self._compare_and_swap(
                change, replace(change, sealed_for_clients=b"", sealed_linked=())
            )

    async def query_members(
        self, excluded_hosts: Collection[str]
    ) -> dict[str, SecretsReply | None]:
        """Query the secrets of all members not in `excluded_hosts`. None means no reply."""
        return await self._query(self._members(excluded_hosts))

    async def _query(self, names: list[str]) -> dict[str, SecretsReply | None]:
        view = self._view
        live_members = filter(view.is_healthy, names)
        replies, _ = await query_members(
            view, self._clock, live_members, SecretsRead(), REPLY_TIMEOUT_S
        )
        return {name: replies.get(name) for name in names}

    def _require_down(self, host: str) -> None:
        if host not in hosts_of(list_all_members(self._view)):
            raise _rotation_refused(f"There is no node {host!r}.")
        if self._view.is_healthy(host):
            raise _rotation_refused(f"{host} is up. Only a node that is down can be excluded.")

    async def _require_members_ready(
        self, previous: SecretChange | None, excluded_hosts: Collection[str]
    ) -> None:
        """Raise `OperationRefused` unless all members can take part, and use the same secret."""
        replies = await self.query_members(excluded_hosts)
        for name, reply in replies.items():
            if reply is None and (obstacle := describe_obstacle(self._view, name)):
                raise _rotation_refused(
                    f"Nothing was changed. {obstacle} Or exclude it with --without NODE, and "
                    "install the new secret on it later."
                )
        if silent_hosts := sorted(
            {host_of(name) for name, reply in replies.items() if reply is None}
        ):
            raise _rotation_refused(
                f"There is no response from {format_names(silent_hosts)}, so nothing was changed. "
                "Try again when all nodes are up. If `dynamo status` shows one as down, you can "
                "exclude it with --without NODE, and install the new secret on it later."
            )
        local_reply = self.local_secrets.describe()
        for name, reply in replies.items():
            assert reply is not None
            if reply.obstacle:
                raise _rotation_refused(
                    f"{host_of(name)} cannot change its secret. {reply.obstacle}"
                )
            if reply.fingerprints[0] != local_reply.fingerprints[0]:
                raise _rotation_refused(
                    f"{host_of(name)} uses another secret. Finish that change first."
                )
            # The next entry contains the current secret, so excluded hosts must be locked out.
            if (
                previous is not None
                and previous.without
                and not previous.is_step_complete(reply.fingerprints)
            ):
                raise _rotation_refused(
                    f"{host_of(name)} is still finishing the last rotation. Try again."
                )

    async def _compare_and_swap(
        self, expected: SecretChange | None, replacement: SecretChange
    ) -> None:
        """Compare-and-swap the rotation state. Raise `NotReady` if `expected` is stale."""
        content = msgspec.msgpack.encode(replacement)
        conflict = NotReady("Another request is rotating the secret. Try again.")

        def edit(stored_content: bytes) -> bytes:
            if _change_decoder.decode(stored_content) not in (expected, replacement):
                raise conflict
            return content

        if expected is not None:
            await self._buckets.change_system_entry(SECRET_CHANGE, edit)
            return
        try:
            await self._buckets.create_or_update(
                SECRET_CHANGE, BucketProperties(entry=content), change=False
            )
        except BucketExists:
            raise conflict from None

    def _on_entry(self, entry: Bucket) -> None:
        if entry.name != SECRET_CHANGE:
            return
        change = _decode_change(entry)
        if change is not None and change.requires_proof:
            # A secret that the operator has chosen since the exclusion lacks `PROOF_PREFIX`.
            self._kernel.require_secret_proof()
        self._poller.wake()

    async def _poll(self) -> float | None:
        change = self.latest
        if change is None or self.local_secrets.obstacle:
            return None
        if change.step == DROP:
            with suppress(DynamoError):  # The old secret is rejected even without a majority.
                await self._sealing.catch_up()
        try:
            if change.step == DROP or not await self._has_lagging_disk(change):
                self._apply_step(change)
        except DynamoError as error:
            self.local_secrets.fault = f"{str(error).removeprefix('configuration: ').rstrip('.')}."
            return POLL_S
        self.local_secrets.fault = ""
        if change.step == DROP:
            return None
        with suppress(DynamoError):  # No quorum, or another leader won.
            await self._advance_as_leader(change)
        return POLL_S

    async def _has_lagging_disk(self, change: SecretChange) -> bool:
        """Return True until the processes of this host's new disks have taken the step.

        They read the secrets once at their start, and the leader may not know of them yet.
        """
        view = self._view
        disks = view.identity.disks.entries if is_first(view.name) else ()
        indexes = (d.index for d in disks if d.index and d.state == "stays" and not d.fault)
        names = {member_name(view.name, index) for index in indexes}
        names = {n for n in names if not (view.layout.has_member(n) or view.layout.is_evicted(n))}
        if not names:
            return False
        replies = (await self._query(sorted(names))).values()
        return not all(reply and change.is_step_complete(reply.fingerprints) for reply in replies)

    def _receive_secret(self, delivery: SecretDelivery) -> SecretsReply:
        self.delivered_secret = self.unseal(delivery.sealed)
        self._poller.wake()
        return self.local_secrets.describe()

    def _find_new_secret(self, change: SecretChange) -> str:
        """Return the new secret of a rotation, or "" if this member does not have it."""
        # A stored entry may have both the secret and excluded hosts.
        if change.sealed_new and host_of(self._view.name) not in change.without:
            return self.unseal(change.sealed_new)
        candidates = (self.delivered_secret, *self.local_secrets.current.secrets)
        return next((secret for secret in candidates if fingerprint(secret) == change.new), "")

    def _apply_step(self, change: SecretChange) -> None:
        self._sealing.require_unlocked()  # A wrong secret must not replace the stored one.
        current_secrets = self.local_secrets.current
        for_clients = self.unseal(change.sealed_for_clients)
        target_secrets = secrets_for_step(
            current_secrets, change, self._find_new_secret(change), for_clients
        )
        target_secrets = replace(
            target_secrets, linked=tuple(map(self.unseal, change.sealed_linked))
        )
        if target_secrets != current_secrets:
            self.local_secrets.apply(target_secrets)
            if change.step == DROP and target_secrets.secrets != current_secrets.secrets:
                log.info("The cluster has a new secret, and this node now rejects the old one.")

    async def _advance_as_leader(self, change: SecretChange) -> None:
        members = self._members(self.excluded_hosts(change))
        is_leader = members[:1] == [self._view.name] and self._view.joined
        if not is_leader or not all(map(self._view.is_healthy, members)):
            return
        replies = await self.query_members(self.excluded_hosts(change))
        lagging_members = [
            name
            for name, reply in replies.items()
            if not (reply and change.is_step_complete(reply.fingerprints))
        ]
        if lagging_members:
            if change.step == ACCEPT and not change.sealed_new:
                await self._deliver(change, lagging_members)
            return
        if change.step == USE:
            await self._sealing.rewrap()
        excluded_hosts = self.excluded_hosts(change)
        if self._members(excluded_hosts) == [*replies]:
            await self._compare_and_swap(change, replace(change, without=excluded_hosts).advance())

    async def _deliver(self, change: SecretChange, members: Collection[str]) -> None:
        """Send the new secret to these members. A leader that lacks it generates another one."""
        if secret := self._find_new_secret(change):
            delivery = SecretDelivery(await self._seal(secret))
            await query_members(self._view, self._clock, members, delivery, REPLY_TIMEOUT_S)
        else:
            self.delivered_secret = self._generate_secret(requires_proof=change.requires_proof)
            await self._compare_and_swap(
                change, replace(change, new=fingerprint(self.delivered_secret))
            )

    def _hosts(self) -> list[str]:
        return hosts_of(self._members(()))

    def _members(self, excluded_hosts: Collection[str]) -> list[str]:
        """Return the members of the ring, and those that are up and about to join it."""
        live_members = (
            member.name
            for member in self._view.members()
            if member.liveness == "alive" or self._view.layout.is_evicted(member.name)
        )
        names = {*self._view.layout.names(), *live_members}
        return sorted(name for name in names if host_of(name) not in excluded_hosts)

    async def _seal(self, secret: str) -> bytes:
        return await self._sealing.seal(SECRET_CHANGE, secret)

    def unseal(self, sealed_secret: bytes) -> str:
        if not sealed_secret:
            return ""
        if (secret := self._sealing.unseal(SECRET_CHANGE, sealed_secret)) is not None:
            return secret
        raise NotReady("This node cannot decrypt the new secret yet.")

    def problems(self) -> Iterator[Problem]:
        """Report an unfinished rotation, or a retired secret in the configuration."""
        if self._sealing.is_locked:
            return  # `SecretCheck` reports the cause.
        node = host_of(self._view.name)
        change = self.latest
        if change is not None and (change.step != DROP or self.local_secrets.fault):
            yield Problem(
                "secret_changes",
                "warn" if self.local_secrets.fault else "note",
                node if self.local_secrets.fault else "cluster",
                f"The cluster secret is being rotated. {self.local_secrets.fault}".strip(),
                "The old secret stays valid until all nodes have the new one.",
                (Remedy("Show which nodes are pending.", "dynamo secret rotate"),),
            )
        elif self.local_secrets.has_retired_config:
            yield Problem(
                "former_secret",
                "note",
                node,
                f"The configuration of {node} contains a retired cluster secret.",
                "The node uses the new secret from its data directory, and could not rejoin if "
                "that directory were lost.",
                (Remedy("Replace it with the one in secrets/cluster. No restart is needed."),),
            )


def _decode_change(entry: Bucket) -> SecretChange | None:
    return _change_decoder.decode(entry.properties.entry) if entry.exists else None


def _rotation_refused(message: str) -> OperationRefused:
    return OperationRefused("secret_not_changed", message)
