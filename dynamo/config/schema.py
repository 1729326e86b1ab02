"""The configuration schema, which extends the kernel's sections (`dynamo.kernel.settings`).

`dynamo.config.parsing` builds and validates it. Every setting has a default, except the listen
addresses and values derived from them. `conf/node.yaml` documents the settings.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Literal

import msgspec

from dynamo.errors import DynamoError
from dynamo.kernel.settings import Bytes, Critical, Local, Seconds, Settings, Shared

KEEP_S = 7 * 86400.0
"""The default change feed retention."""

UNKNOWN_SOURCE = "configuration"


class ConfigError(DynamoError):
    code = "bad_configuration"

    def __init__(self, key: str, problem: str, source: str = UNKNOWN_SOURCE, line: int = 0) -> None:
        """`key` is a dotted setting name such as "node.name", or "" for the whole file.

        `line` is 1-based, or 0 if unknown.
        """
        place = f"{source}, line {line}" if line else source
        text = ": ".join(part for part in (place, key, problem) if part)
        # A path from a variable may have a line break, which would hide the cause.
        super().__init__(text.replace("\r", "\\r").replace("\n", "\\n"))
        self.source = source
        self.key = key
        self.problem = problem
        self.line = line


class LifecycleConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The section `lifecycle`: timing of S3 lifecycle rules."""

    day_seconds: Critical[Seconds] = 86400.0
    """Length of a day in the rules. Only tests shorten it, because they cannot wait for days."""


class Webhook(msgspec.Struct, frozen=True, kw_only=True):
    """A webhook endpoint defined in the configuration."""

    url: str

    token: str = ""
    """The token sent in the `Authorization` header."""

    secret: str = ""
    """The key with which each request is signed."""

    ca: str = ""
    """CA certificates in PEM that replace the system trust store."""

    records_per_request: int = 1
    """Maximum event records per request. S3 sends only one, so many receivers ignore the rest."""

    requests_at_once: int = 8
    """The maximum concurrent requests per member, across all buckets. Slow receivers get fewer."""

    timeout: float = 10.0
    """The response timeout in seconds."""

    def __repr__(self) -> str:
        # A log line or a traceback must not show a secret, and the URL may be one.
        return "Webhook(...)"


class Proxies(msgspec.Struct, frozen=True):
    """`http_proxy`, `https_proxy` and `no_proxy`. Invalid values fail deliveries, not startup."""

    http: str = ""
    https: str = ""
    exceptions: str = ""

    @classmethod
    def read(cls, environ: Mapping[str, str]) -> Proxies:
        """Read the proxy variables. Lower-case names take precedence, as in curl."""
        names = ("http_proxy", "https_proxy", "no_proxy")
        return cls(*(environ.get(name, environ.get(name.upper(), "")).strip() for name in names))

    def __repr__(self) -> str:
        return "Proxies(...)"  # They may have passwords.


class EventsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The section `events`: change feeds and webhooks."""

    keep_seconds: Shared[Seconds] = KEEP_S
    """The change feed retention: how far a consumer may fall behind."""

    webhooks: Critical[dict[str, Webhook]] = {}
    """The webhooks by name. `dynamo.config.webhooks` reads them."""


class BootstrapConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The section `bootstrap`: an access key and buckets that exist when the node is ready."""

    key_id: Local[str | None] = None
    key_secret: Local[str | None] = None
    key_secret_file: Local[Path | None] = None
    buckets: Local[tuple[str, ...]] = ()

    def __repr__(self) -> str:
        return f"Bootstrap(key_id={self.key_id!r}, buckets={self.buckets!r})"


class LogConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The section `log`: the format of log lines, the lowest level, and the audit log."""

    format: Local[Literal["text", "json"]] = "text"
    level: Local[Literal["critical", "error", "warn", "info", "debug", "trace"]] = "info"

    audit: Local[Path | None] = None
    """A file that gets a copy of the audit log, or None."""

    audit_bytes: Shared[Bytes] = 200 * 1000**2
    """The size limit of the audit log in the data directory. 0 disables it."""

    audit_scope: Shared[Literal["changes", "all"]] = "changes"
    """`changes` records only deletes, denied requests, and key, bucket and ring changes."""


class HttpConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The section `http`: load balancers and reverse proxies in front of the client ports."""

    trusted_proxies: Critical[tuple[str, ...]] = ()
    """The IP addresses and networks whose `X-Forwarded-*` headers identify the client."""


class Config(Settings, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The complete configuration of a node."""

    lifecycle: LifecycleConfig = LifecycleConfig()
    events: EventsConfig = msgspec.field(default_factory=EventsConfig)
    log: LogConfig = LogConfig()
    bootstrap: BootstrapConfig = BootstrapConfig()
    http: HttpConfig = HttpConfig()

    access: Critical[Literal["keys", "local", "open"] | None] = None
    """Whom the node serves without an access key: nobody ("keys" or None), the direct clients of a
    node on loopback ("local"), or everybody ("open")."""

    proxies: Local[Proxies] = Proxies()
    """The proxies for webhooks and mirrors. Fields from here on cannot be set in the file."""

    file_with_secrets: Local[Path | None] = None
    """The configuration file, if it contains a literal secret."""

    file: Local[Path | None] = None
    """The configuration file."""

    memory_file: Local[Path | None] = None
    """Where the node records that it has a store (`dynamo.config.store_memory`)."""

    doubts: Local[tuple[str, ...]] = ()
    """Warnings about probable typos (`dynamo.config.suspicious_values`)."""

    verbatim: Local[tuple[str, ...]] = ()
    """The keys that are read literally (`dynamo.config.verbatim`)."""

    @property
    def requires_keys(self) -> bool:
        return self.access not in ("local", "open")
