"""Begins a change of the cluster's secret, follows it, and leads it from step to step.

The nodes finish a change by themselves. The first member by name asks all others if they have taken
the present step, and then stores the next. If several believe to be the first, the ballots of the
entry let only one of them do it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any

import msgspec
from twisted.internet.defer import succeed

from dynamo.config.secret_folder import new_secret
from dynamo.errors import BucketExists, DynamoError, NotReady, Refused
from dynamo.features.secret_change.member import OwnSecrets
from dynamo.features.secret_change.messages import SecretsRead, SecretsReply
from dynamo.features.secret_change.rules import ACCEPT, DROP, USE, SecretChange, fingerprint, follow
from dynamo.features.secrets.sealing_keys import SealingKeys
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import SECRET_CHANGE
from dynamo.kernel.replica.fan_out import ask_members
from dynamo.kernel.wire.protocol import TWIN_TRIES
from dynamo.log import make_logger
from dynamo.ops.problems.rules.snapshot import Problem, Remedy
from dynamo.runtime.repeater import Repeater
from dynamo.text.phrases import spoken_names

LOOK_S = 0.5
"""Seconds between two looks while a change is under way."""

ASK_S = 3.0
"""Seconds that a member has for its answer."""

_change = msgspec.msgpack.Decoder(SecretChange)
log = make_logger()


class SecretChanges:
    """The part of one member in changes of the secret."""

    def __init__(self, kernel: Kernel, own: OwnSecrets, sealing: SealingKeys) -> None:
        self.own, self._sealing = own, sealing
        self._buckets, self._view = kernel.coordinator.buckets, kernel.cluster.view
        self._clock = kernel.env.reactor
        self._looks = Repeater(self._clock, self._look)

    def handlers(self) -> dict[Any, Any]:
        """Return the answers to other members, for `LocalReplica.handlers`."""
        return {SecretsRead: lambda op: succeed(self.own.describe())}

    def start(self) -> None:
        """Follow the latest change, and those to come."""
        self._buckets.table.watch_entries(self._note_entry)

    def stop(self) -> None:
        """Stop."""
        self._looks.stop()

    @property
    def latest(self) -> SecretChange | None:
        """The latest change that this member knows, None if there was none."""
        return _read(self._buckets.table.get(SECRET_CHANGE))

    # Requests of operators.

    async def begin(self, without: Collection[str]) -> None:
        """Begin a change, or go on with the one under way. Nobody waits for the hosts `without`.

        Raises `Refused`, `NotReady` and `QuorumNotMet`.
        """
        for name in without:
            self._require_away(name)
        before = _read(await self._buckets.latest(SECRET_CHANGE))
        if before is not None and before.step != DROP:
            if without:
                hosts = tuple(dict.fromkeys((*before.without, *without)))
                await self._replace(before, msgspec.structs.replace(before, without=hosts))
            return
        await self._require_able(without)
        present, new = self.own.present, new_secret(self._sealing.random_bytes)
        # A node that has joined a moment ago may not have taken up the authority for clients yet.
        for_clients = before and before.sealed_for_clients
        change = SecretChange(
            step=ACCEPT,
            old=fingerprint(present.secrets[0]),
            new=fingerprint(new),
            sealed_new=await self._seal(new),
            sealed_for_clients=for_clients or await self._seal(present.secrets[0]),
            without=(*without,),
        )
        await self._replace(before, change)

    async def drop_authority(self) -> None:
        """Let clients' certificates come from the present secret. Raises as `begin` does."""
        before = _read(await self._buckets.latest(SECRET_CHANGE))
        if before is not None:
            if before.step != DROP:
                raise _refusal("The secret is being changed. Wait until that has ended.")
            await self._replace(before, msgspec.structs.replace(before, sealed_for_clients=b""))

    async def ask_all(self, without: Collection[str]) -> dict[str, SecretsReply | None]:
        """Return the answer of each member outside these hosts, None if it gives none."""
        names, view = self._members(without), self._view
        asked = filter(view.is_healthy, names)
        replies, _ = await ask_members(view, self._clock, asked, SecretsRead(), ASK_S)
        return {name: replies.get(name) for name in names}

    def _require_away(self, host: str) -> None:
        members = [name for name in self._members(()) if host_of(name) == host]
        if not members:
            raise _refusal(f"There is no node {host!r}.")
        if self._view.is_healthy(host):
            raise _refusal(f"{host} is up. Only a node that is down can be left out.")

    async def _require_able(self, without: Collection[str]) -> None:
        """Raise `Refused` unless all members can take part, and use the same secret."""
        older = {host_of(name) for name in self._view.protocol.members_before(TWIN_TRIES)}
        if older := older - {*without}:
            raise _refusal(f"First upgrade {spoken_names(sorted(older))} to release 0.4 or later.")
        replies = await self.ask_all(without)
        if silent := sorted({host_of(name) for name, reply in replies.items() if reply is None}):
            raise _refusal(
                f"There is no answer from {spoken_names(silent)}, so nothing was changed. Wait "
                "until all nodes are up, or leave out one that is down, with --without NODE. It "
                "then needs the new secret by hand."
            )
        own = self.own.describe()
        for name, reply in replies.items():
            assert reply is not None
            if reply.obstacle:
                raise _refusal(f"{host_of(name)} cannot change its secret. {reply.obstacle}")
            if reply.fingerprints[0] != own.fingerprints[0]:
                raise _refusal(f"{host_of(name)} uses another secret. Finish that change first.")

    async def _replace(self, before: SecretChange | None, after: SecretChange) -> None:
        """Store a change in the place of `before`. Raise `NotReady` if that is not the latest."""
        content = msgspec.msgpack.encode(after)
        raced = NotReady("Another request changes the secret at this moment. Try again.")

        def edit(present: bytes) -> bytes:
            if _change.decode(present) not in (before, after):
                raise raced
            return content

        if before is not None:
            await self._buckets.change_entry(SECRET_CHANGE, edit)
            return
        try:
            await self._buckets.make(SECRET_CHANGE, BucketProperties(entry=content), change=False)
        except BucketExists:
            raise raced from None

    # The work in the background.

    def _note_entry(self, entry: Bucket) -> None:
        if entry.name == SECRET_CHANGE:
            self._looks.wake()

    async def _look(self) -> float | None:
        change = self.latest
        if change is None or self.own.obstacle:
            return None
        try:
            self._follow(change)
        except DynamoError as error:
            self.own.fault = f"{str(error).removeprefix('configuration: ').rstrip('.')}."
            return LOOK_S
        self.own.fault = ""
        if change.step == DROP:
            return None
        with suppress(DynamoError):  # Too few members are up, or another one was faster.
            await self._lead(change)
        return LOOK_S

    def _follow(self, change: SecretChange) -> None:
        before = self.own.present
        new, for_clients = self._unseal(change.sealed_new), self._unseal(change.sealed_for_clients)
        wanted = follow(before, change, new, for_clients)
        if wanted != before:
            self.own.take(wanted)
            if change.step == DROP and wanted.secrets != before.secrets:
                log.info("The cluster has a new secret, and this node refuses the old one now.")

    async def _lead(self, change: SecretChange) -> None:
        members = self._members(change.without)
        is_first = members[:1] == [self._view.name] and self._view.joined
        if not is_first or not all(map(self._view.is_healthy, members)):
            return
        replies = await self.ask_all(change.without)
        if not all(reply and change.is_taken(reply.fingerprints) for reply in replies.values()):
            return
        if change.step == USE:
            await self._sealing.rewrap()
        if self._members(change.without) == [*replies]:
            await self._replace(change, change.advance())

    def _members(self, without: Collection[str]) -> list[str]:
        """Return the members of the ring, and those that are up and about to join it."""
        up = (member.name for member in self._view.members() if member.liveness == "alive")
        names = {*self._view.layout.names(), *up}
        return sorted(name for name in names if host_of(name) not in without)

    async def _seal(self, secret: str) -> bytes:
        return await self._sealing.seal(SECRET_CHANGE, secret)

    def _unseal(self, sealed: bytes) -> str:
        if not sealed:
            return ""
        if (secret := self._sealing.unseal(SECRET_CHANGE, sealed)) is not None:
            return secret
        raise NotReady("This node cannot decrypt the new secret yet.")

    def problems(self) -> Iterator[Problem]:
        """Yield a change that has not ended, and settings that a change has left behind."""
        node, change = host_of(self._view.name), self.latest
        if change is not None and (change.step != DROP or self.own.fault):
            yield Problem(
                "secret_changes",
                "warn" if self.own.fault else "note",
                node if self.own.fault else "cluster",
                f"The cluster's secret is being changed. {self.own.fault}".strip(),
                "The old secret still counts until all nodes have the new one.",
                (Remedy("This says which nodes it waits for.", "dynamo secret rotate"),),
            )
        elif self.own.is_configured_former:
            yield Problem(
                "former_secret",
                "note",
                node,
                f"The settings of {node} have a secret that the cluster has given up.",
                "It has the new one in its data directory. With an empty one, it could not join.",
                (Remedy("Put the secret from secrets/cluster there. That needs no restart."),),
            )


def _read(entry: Bucket) -> SecretChange | None:
    return _change.decode(entry.properties.entry) if entry.is_there else None


def _refusal(text: str) -> Refused:
    return Refused("secret_not_changed", text)
