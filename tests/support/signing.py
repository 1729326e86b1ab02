"""Signs requests with an access key, as S3 clients do (AWS Signature Version 4)."""

import hashlib
from collections.abc import Mapping
from datetime import UTC, datetime
from urllib.parse import quote

import attrs

from dynamo.features.access.rules.signature_v4 import sign, signing_key


@attrs.frozen
class Signer:
    """An access key, and the host that the requests go to, with its port."""

    key_id: str
    secret: str
    host: str

    def headers(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        *,
        now: float | None = None,
    ) -> dict[str, str]:
        """Return the headers of a signed request, with those given.

        `path` is percent-encoded, and its query is sorted. `now` is in seconds since the epoch.
        """
        time = _format(now)
        fields = {"host": self.host, **{n.lower(): v for n, v in (headers or {}).items()}}
        fields.setdefault("x-amz-content-sha256", hashlib.sha256(body).hexdigest())
        fields["x-amz-date"] = time
        payload = fields["x-amz-content-sha256"]
        target, _, query = path.partition("?")
        credential, signature = self._sign(time, method, target, query, fields, payload)
        del fields["host"]
        fields["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={credential}, "
            f"SignedHeaders={';'.join(sorted([*fields, 'host']))}, Signature={signature}"
        )
        return fields

    def link(
        self,
        method: str,
        path: str,
        now: float | None,
        headers: Mapping[str, str] | None = None,
        verbatim: Mapping[str, str] = {},
        **query: str,
    ) -> str:
        """Return a presigned link with further parameters. In `query`, `_` stands for a hyphen."""
        time = _format(now)
        signed = {"host": self.host, **(headers or {})}
        given = {
            "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
            "X-Amz-Credential": f"{self.key_id}/{_scope(time)}",
            "X-Amz-Date": time,
            "X-Amz-Expires": "60",
            "X-Amz-SignedHeaders": ";".join(sorted(signed)),
            **{name.replace("_", "-"): value for name, value in query.items()},
            **verbatim,
        }
        text = "&".join(f"{name}={quote(given[name], safe='-_.~')}" for name in sorted(given))
        payload = signed.get("x-amz-content-sha256", "UNSIGNED-PAYLOAD")
        _, signature = self._sign(time, method, path, text, signed, payload)
        return f"{path}?{text}&X-Amz-Signature={signature}"

    def _sign(
        self,
        time: str,
        method: str,
        path: str,
        query: str,
        fields: Mapping[str, str],
        payload: str,
    ) -> tuple[str, str]:
        """Return the credential and the signature."""
        scope, names = _scope(time), sorted(fields)
        lines = "".join(f"{name}:{fields[name]}\n" for name in names)
        whole = "\n".join((method, path, query, lines, ";".join(names), payload))
        digest = hashlib.sha256(whole.encode()).hexdigest()
        text = f"AWS4-HMAC-SHA256\n{time}\n{scope}\n{digest}"
        made = sign(signing_key(self.secret, scope.encode()), text.encode())
        return f"{self.key_id}/{scope}", made.decode()


def _format(now: float | None) -> str:
    moment = datetime.now(UTC) if now is None else datetime.fromtimestamp(now, UTC)
    return moment.strftime("%Y%m%dT%H%M%SZ")


def _scope(time: str) -> str:
    return f"{time[:8]}/us-east-1/s3/aws4_request"
