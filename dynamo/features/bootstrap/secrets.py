"""Tells from the secrets of their keys that two stores were configured separately."""

from __future__ import annotations

from contextlib import suppress

import attrs

from dynamo.errors import NotReady
from dynamo.features.encryption.rules.sealing import unseal
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.kernel.model.formats.entries import BOOTSTRAP_PREFIX, SEALING
from dynamo.kernel.model.store_contents import States


@attrs.frozen
class BootstrapSecrets:
    """Implements `SecretComparison`."""

    _sealing: SealingKeyring

    def have_different_secrets(self, first: States, second: States) -> bool:
        names = (name for name in first.keys() & second.keys() if name.startswith(BOOTSTRAP_PREFIX))
        pairs = ({self._read_configured(s, name) for s in (first, second)} for name in names)
        return any(len(secrets - {None}) > 1 for secrets in pairs)

    def _read_configured(self, states: States, name: str) -> str | None:
        sealed = states[name].properties.entry
        return self._unseal(states, name.removeprefix(BOOTSTRAP_PREFIX), sealed)

    def _unseal(self, states: States, key_id: str, sealed: bytes) -> str | None:
        """Decrypt a secret with the sealing keys of its own store."""
        for state in (state for state in states.values() if state.name.startswith(SEALING)):
            with suppress(NotReady):
                if secret := unseal(self._sealing.unwrap(state.properties.entry), key_id, sealed):
                    return secret
        return None
