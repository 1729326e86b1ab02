"""Tells from the secrets of their bootstrap keys that two stores were configured separately."""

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
        first_secrets = self._read_secrets(first)
        second_secrets = self._read_secrets(second)
        if shared_names := first_secrets.keys() & second_secrets.keys():
            return any(first_secrets[name] != second_secrets[name] for name in shared_names)
        return bool(first_secrets and second_secrets)

    def _read_secrets(self, states: States) -> dict[str, str]:
        names = (name for name in states if name.startswith(BOOTSTRAP_PREFIX))
        return {name: secret for name in names if (secret := self._unseal(states, name))}

    def _unseal(self, states: States, name: str) -> str | None:
        """Decrypt a configured secret with the sealing keys of its own store."""
        key_id = name.removeprefix(BOOTSTRAP_PREFIX)
        for state in (state for state in states.values() if state.name.startswith(SEALING)):
            with suppress(NotReady):
                key = self._sealing.unwrap(state.properties.entry)
                if secret := unseal(key, key_id, states[name].properties.entry):
                    return secret
        return None
