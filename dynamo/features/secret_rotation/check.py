"""Checks that this node's cluster secret decrypts the stored keys."""

from collections.abc import Iterator
from contextlib import suppress

from twisted.internet.interfaces import IReactorTime

from dynamo.api.problems import Remedy
from dynamo.errors import DynamoError
from dynamo.features.encryption.sealing_keys import SealingKeyring, describe_wrong_secret
from dynamo.kernel.hosts import host_of
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.runtime.repeater import Repeater

JOIN_POLL_S = 0.1

_REMEDIES = (
    Remedy(
        "Check cluster.secret, cluster.secret_file and DYNAMO_CLUSTER_SECRET. They override "
        "secrets/cluster in the data directory."
    ),
    Remedy("To change the secret, list the new one first and the earlier one after it."),
)


class SecretCheck:
    """A `ProblemSource` that can fail the readiness check.

    A node that starts with two secrets is in a manual rotation, whose next step may remove the
    second. It therefore re-encrypts the keys under the first before it reports that it is ready.
    """

    def __init__(
        self, sealing: SealingKeyring, clock: IReactorTime, *, requires_keys: bool
    ) -> None:
        self._sealing = sealing
        self._view = sealing.buckets.view
        self._requires_keys = requires_keys
        self._is_rewrap_due = len(sealing.cluster_secrets) > 1
        self._poller = Repeater(clock, self._rewrap_once_joined)

    def start(self) -> None:
        if self._is_rewrap_due:
            self._poller.wake()

    def stop(self) -> None:
        self._poller.stop()

    async def _rewrap_once_joined(self) -> float | None:
        if not self._view.joined:
            return JOIN_POLL_S
        if self._sealing.needs_second_secret:
            with suppress(DynamoError):  # Without a majority, the periodic attempts take over.
                await self._sealing.rewrap()
        self._is_rewrap_due = False
        return None

    def problems(self) -> Iterator[Problem]:
        if not self._view.joined:
            return  # The other members may have re-encrypted the keys while this one was down.
        node = host_of(self._view.name)
        if self._sealing.is_locked:
            yield Problem(
                "cluster_secret_wrong",
                "bad",
                node,
                describe_wrong_secret(node),
                "Access keys, encrypted files, mirrors and webhooks do not work until then. The "
                "stored keys and files are unchanged.",
                _REMEDIES,
                # Without access keys, the node still serves all unencrypted files.
                stops=self._requires_keys,
            )
        elif self._is_rewrap_due and self._sealing.needs_second_secret:
            message = f"{node} is re-encrypting the stored keys with its first cluster secret."
            yield Problem("secret_changes", "note", node, message, "", stops=True)
