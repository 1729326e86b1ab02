"""Tells from the secrets of their keys that two stores were configured separately."""

from contextlib import suppress

import attrs
import msgspec

from dynamo.config import Config
from dynamo.errors import NotReady
from dynamo.features.access.keys import token_digest
from dynamo.features.access.rules.entries import decode_key, key_id_of
from dynamo.features.access.service import AccessControl
from dynamo.features.encryption.rules.sealing import unseal
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.kernel.model.formats.entries import BOOTSTRAP_PREFIX, SEALING
from dynamo.kernel.model.merging.merge_veto import NodeAccess
from dynamo.kernel.model.merging.store_contents import States


def describe_access(config: Config, access: AccessControl) -> NodeAccess:
    token = config.cluster.admin_token
    return NodeAccess(access.requires_keys, token_digest(token) if token else b"")


@attrs.frozen
class BootstrapSecrets:
    """Implements `SecretComparison`."""

    _sealing: SealingKeyring

    def have_different_secrets(self, first: States, second: States) -> bool:
        names = (name for name in first.keys() & second.keys() if name.startswith(BOOTSTRAP_PREFIX))
        pairs = ({self._read_configured(s, name) for s in (first, second)} for name in names)
        return any(len(secrets - {None}) > 1 for secrets in pairs)

    def list_different_keys(self, first: States, second: States) -> frozenset[str]:
        return frozenset(
            name
            for name in first.keys() & second.keys()
            if key_id_of(name) and first[name].exists and second[name].exists
            if self._read_key(first, name) != self._read_key(second, name)
        )

    def _read_configured(self, states: States, name: str) -> str | None:
        sealed = states[name].properties.entry
        return self._unseal(states, name.removeprefix(BOOTSTRAP_PREFIX), sealed)

    def _read_key(self, states: States, name: str) -> object:
        """Return what decides who can use a key, and for what. Unreadable keys stay encoded."""
        entry = states[name].properties.entry
        try:
            key = decode_key(entry)
        except msgspec.MsgspecError:
            return entry
        secret = self._unseal(states, key_id_of(name) or "", key.secret) or key.secret
        return secret, key.policy, key.is_disabled, key.expires_ms

    def _unseal(self, states: States, key_id: str, sealed: bytes) -> str | None:
        """Decrypt a secret with the sealing keys of its own store."""
        for state in (state for state in states.values() if state.name.startswith(SEALING)):
            with suppress(NotReady):
                if secret := unseal(self._sealing.unwrap(state.properties.entry), key_id, sealed):
                    return secret
        return None
