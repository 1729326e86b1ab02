"""What a member tells the others about its shared settings.

A secret is reported as an HMAC under the cluster secret. If neither is strong, the digest would let
an eavesdropper test guesses, so the report only says that the secret is set.
"""

import hmac
from collections.abc import Callable
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import attrs
import msgspec

from dynamo.config import Address, Config
from dynamo.config.secret_strength import is_weak
from dynamo.config.shared_settings import read_shared_settings
from dynamo.config.validation import is_secret
from dynamo.config.webhooks import SECTION as WEBHOOKS
from dynamo.features.access.service import AccessControl
from dynamo.features.shared_settings.messages import SettingsReport
from dynamo.features.shared_settings.rules import IS_SET

_NOT_REPORTED = ("cluster.name", "cluster.partitions", "replication.n")
"""The handshake compares these."""

_NORMAL_FORMS: dict[str, Callable[[str], str]] = {
    "advertise.names": lambda name: name.lower().removesuffix("."),
    "http.trusted_proxies": lambda network: str(ip_network(network)),
}


@attrs.define(eq=False, repr=False)
class SettingsReporter:
    """Builds this member's report."""

    config: Config
    access: AccessControl

    _plain_values: dict[str, Any] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._plain_values = {
            key: _normalize_value(key, value)
            for key, value in read_shared_settings(self.config).items()
            # A private key is set together with its certificate.
            if key not in (*_NOT_REPORTED, "access")
            and not (is_secret(key) or key.endswith(".key"))
        }

    def build(self) -> SettingsReport:
        has_joined = self.access.keys.buckets.view.joined
        values = self._plain_values | self._report_secrets(has_joined=has_joined)
        values["access"] = "keys" if self.access.requires_keys else "open"
        return SettingsReport(values, has_joined)

    def _report_secrets(self, *, has_joined: bool) -> dict[str, Any]:
        cluster = self.config.cluster
        # Members that can talk have a secret in common, whatever else a rotation has added.
        values: dict[str, Any] = {}
        if cluster.secrets:
            values["cluster.secret"] = "optional" if cluster.accepts_open else "required"
        for name, webhook in self.config.events.webhooks.items():
            content = msgspec.json.encode(webhook).decode()
            values[f"{WEBHOOKS}.{name}"] = self._digest(content, is_guessable=True)
        if self.access.requires_keys:
            values["cluster.metrics_token"] = self._digest_token(cluster.metrics_token)
            if has_joined:
                # All members accept the cluster's own token, whether or not they configure it.
                is_common = self.access.keys.is_admin_token(cluster.admin_token or "")
                token = None if is_common else cluster.admin_token
                values["cluster.admin_token"] = self._digest_token(token)
        return values

    def _digest_token(self, token: str | None) -> dict[str, str] | None:
        return None if token is None else self._digest(token, is_guessable=is_weak(token))

    def _digest(self, secret: str, *, is_guessable: bool) -> dict[str, str]:
        """Return a secret's digests, by the id of their key. There may be none."""
        cluster_secrets = filter(None, self.access.keys.sealing.cluster_secrets)
        keys = [key for key in cluster_secrets if not is_weak(key)]
        if not (keys or is_guessable):
            keys = [""]
        return {_sign(key, "key id")[:8]: _sign(key, f"value {secret}") for key in keys}


def _sign(key: str, text: str) -> str:
    message = f"shared setting {text}".encode(errors="replace")
    return hmac.digest(key.encode(errors="replace"), message, "sha256").hex()[:32]


def _normalize_value(key: str, value: object) -> object:
    """Return a JSON value that is equal on members that behave alike."""
    if isinstance(value, Path | Address):
        return IS_SET  # Each machine has its own files and addresses.
    if isinstance(value, tuple | dict):
        return sorted(set(map(_NORMAL_FORMS.get(key, str), value)))
    return value
