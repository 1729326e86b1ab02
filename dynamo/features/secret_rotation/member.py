"""Persists this member's cluster secrets before putting them into use."""

from collections.abc import Callable

from msgspec.structs import replace

from dynamo.config.client_certificates import derive_client_ca_pems
from dynamo.config.first_start import Preparation, store_member_authorities
from dynamo.config.rotated_secrets import RotatedSecrets
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.features.secret_rotation.messages import SecretsReply
from dynamo.features.secret_rotation.rules import fingerprint
from dynamo.kernel.assembly.kernel import Kernel


class MemberSecrets:
    """This member's current cluster secrets, which may differ from those it started with."""

    def __init__(self, kernel: Kernel, preparation: Preparation, sealing: SealingKeyring) -> None:
        self._kernel = kernel
        self._preparation = preparation
        self._sealing = sealing
        self._cluster = preparation.config.cluster
        stored_secrets = preparation.rotated
        self.current = replace(stored_secrets, secrets=self._cluster.secrets)
        self.certificate_secrets = preparation.certificate_secrets
        self.on_change: Callable[[], object] = lambda: None
        """Called when the client-facing TLS certificate may need to be reissued."""
        self.fault = ""
        """Why this member could not apply the current rotation step, or ""."""
        self._retain_former_secrets()

    @property
    def obstacle(self) -> str:
        """Why this member's configuration prevents a rotation, or ""."""
        if not self._cluster.secrets:
            return "It has no secret. `dynamo expand` gives the cluster one."
        if self._cluster.accepts_open:
            return "It still accepts nodes without a secret. Remove null from cluster.secret."
        if self._cluster.tls.ca is not None and self._cluster.tls.cert is None:
            return "It has cluster.tls.ca but no cluster.tls.cert. Finish the TLS migration first."
        return ""

    @property
    def has_retired_config(self) -> bool:
        """True if the configuration contains a retired secret."""
        return not set(self._preparation.configured_secrets).isdisjoint(self.current.former)

    def describe(self) -> SecretsReply:
        fingerprints = tuple(map(fingerprint, self.current.secrets))
        is_configured = bool(self._preparation.configured_secrets)
        return SecretsReply(fingerprints, self.obstacle or self.fault, is_configured)

    def apply(self, new_secrets: RotatedSecrets) -> None:
        """Store these secrets, and use them. Raise `ConfigError` if they cannot be stored."""
        folder = self._preparation.folder
        name = self._cluster.name
        client_secrets = self.certificate_secrets and new_secrets.certificate_secrets(
            new_secrets.secrets
        )
        if folder is not None and self._preparation.config.node.process == 0:
            folder.write_rotated(new_secrets)
            store_member_authorities(folder, new_secrets.secrets, name)
            if client_secrets:
                folder.write_client_authorities(derive_client_ca_pems(client_secrets, name))
        previous = self.current
        self.current = new_secrets
        self.certificate_secrets = client_secrets
        if new_secrets.secrets != previous.secrets:
            self._sealing.cluster_secrets = new_secrets.secrets
            self._retain_former_secrets()
            self._kernel.use_secrets(new_secrets.secrets)
        self.on_change()

    def _retain_former_secrets(self) -> None:
        """Keep retired secrets for decryption and context tokens, but not for peer
        authentication."""
        self._sealing.former_secrets = former_secrets = self.current.former
        # Clients may hold context tokens from before the last rotation, which can have two rounds.
        self._kernel.coordinator.tokens.use_secrets(
            [*self._sealing.cluster_secrets, *former_secrets[:2]]
        )
