"""Client credentials, from environment variables or the login file.

    DYNAMO_KEY            an access key, ID.SECRET
    DYNAMO_ADMIN_TOKEN    the admin token
    DYNAMO_CA             a file with the certificate authority of the cluster

`dynamo login` stores the same in `~/.config/dynamo/login.json`, or below `$XDG_CONFIG_HOME`. Only
its owner can read it. The variables take precedence.
"""

import json
import os
import sys
from contextlib import suppress
from functools import cache
from ssl import PROTOCOL_TLS_CLIENT, SSLContext, SSLError
from typing import NamedTuple
from urllib.parse import urlsplit

from ..common.atomic_file import replace_file
from ..common.paths import exists
from ..text.decoding import BOM, decode_text
from .failure import EXIT_USAGE, Failure
from .node_list import is_loopback
from .user_files import locate_user_file
lazy from ..text.credentials import normalize_key
lazy from ..text.pem import read_certificates

FILE_BYTES_MAX = 1024 * 1024
BACKUP_SUFFIX = ".replaced"

_ADMIN_SEGMENTS = (
    "deleted-buckets",
    "cluster",
    "problems",
    "redundancy",
    "rollback",
    "scrub",
    "apply",
    "aside",
    "orphans",
    "merge-conflicts",
    "rebuild",
    "snapshot",
    "deliveries",
    "audit",
    "trace",
    "usage",
    "events",
    "repair",
    "background",
    "keys",
    "room",
    "codes",
    "mirrors",
    "remotes",
    "webhooks",
    "secret",
    "token",
    "backup",
    "migrations",
    "disks",
    "issuers",
    "trust-rules",
)
"""The path segments after `/v1/` for which the admin token is preferred to a key."""


class Login(NamedTuple):
    """A node's URL, with the credentials and the CA for connecting to its cluster."""

    node: str = ""

    key: str = ""
    """An access key, ID.SECRET."""

    admin_token: str = ""
    ca: str = ""
    """The trusted CA certificates in PEM, or "" for the system trust store."""

    @property
    def has_credentials(self) -> bool:
        return bool(self.key or self.admin_token)

    def credentials(self, url: str, path: str) -> list[str]:
        """Return the credentials to try for a request, best match first.

        Return none for plain HTTP to a remote host, which would expose them.
        """
        parts = urlsplit(url)
        if parts.scheme != "https" and not is_loopback(parts.hostname or ""):
            return []
        candidates = [self.admin_token, self.key]
        return [
            credential
            for credential in (candidates if _is_admin_path(path) else reversed(candidates))
            if credential
        ]

    def tls_context(self, cluster_ca: str = "") -> SSLContext:
        """Return a TLS context that also trusts `cluster_ca`. Raise `Failure` for an invalid CA."""
        return _tls_context(self.ca, cluster_ca)


NO_LOGIN = Login()


def _is_admin_path(path: str) -> bool:
    segments = path.partition("?")[0].split("/")[2:]
    return (
        any(segment in _ADMIN_SEGMENTS for segment in segments[:1])
        or segments in (["ring"], ["ring", "plan"])
        or (segments[:1] == ["buckets"] and segments[2:3] in (["keys"], ["access"], ["deliveries"]))
    )


@cache
def _tls_context(ca: str, cluster_ca: str) -> SSLContext:
    # `create_default_context` refuses a CA without a key usage, as `openssl req -x509` makes it.
    context = SSLContext(PROTOCOL_TLS_CLIENT)
    if not ca:
        context.load_default_certs()
    if not ca and not cluster_ca:
        return context
    try:
        context.load_verify_locations(cadata=ca + cluster_ca)
    except SSLError, ValueError:
        raise Failure(
            "The certificate authority is damaged. Copy secrets/ca.pem from a node's data "
            "directory again.",
            EXIT_USAGE,
        ) from None
    return context


def login_file() -> str | None:
    """Return the path of the login file, or None if the user has no home directory."""
    return locate_user_file("XDG_CONFIG_HOME", ".config", "login.json")


def read_login() -> Login:
    """Return the stored login. It is empty if there is none."""
    path = login_file()
    if path is None:
        return NO_LOGIN
    try:
        with open(path, "rb") as file:
            document = json.loads(file.read(FILE_BYTES_MAX))
        return Login(**{name: str(document.get(name, "")) for name in Login._fields})
    except OSError, ValueError, AttributeError:
        return NO_LOGIN


def store_login(login: Login | None) -> None:
    """Store a login, or delete the stored one. Raise `Failure` if that is not possible."""
    path = login_file()
    if path is None:
        raise Failure("This user has no home directory. Set DYNAMO_KEY instead.")
    try:
        if login is None:
            for file_path in filter(exists, (path, path + BACKUP_SUFFIX)):
                os.unlink(file_path)
            return
        os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
        replace_file(path, json.dumps(login._asdict(), indent=1).encode())
    except OSError as error:
        raise Failure(f"{path} cannot be written: {error.strerror}.") from None


def back_up_login() -> str:
    """Back up the login file, which may hold the only copy of a key. Return the new path."""
    path = str(login_file())
    os.replace(path, path + BACKUP_SUFFIX)
    return path + BACKUP_SUFFIX


def effective_login(node: str) -> Login:
    """Return the effective login for `node`, or for the default node if it is "".

    Stored credentials are sent only to the stored node, or over TLS verified by the stored CA.
    """
    env_login = Login(
        node,
        read_env_credential("DYNAMO_KEY"),
        read_env_credential("DYNAMO_ADMIN_TOKEN"),
        read_ca(ca_path) if (ca_path := os.environ.get("DYNAMO_CA")) else "",
    )
    stored_login = read_login()
    is_verified = stored_login.ca and urlsplit(node).scheme == "https"
    if node and node != stored_login.node and not is_verified:
        return env_login
    if env_login.has_credentials:
        stored_login = stored_login._replace(key="", admin_token="")
    return Login(
        *(
            env_value or stored_value
            for env_value, stored_value in zip(env_login, stored_login, strict=True)
        )
    )


def read_env_credential(name: str) -> str:
    """Return the credential in an environment variable, or ""."""
    return check_credential(os.environ.get(name, ""), name)


def check_credential(credential: str, source: str) -> str:
    """Return a credential without surrounding whitespace. Raise `Failure` if it is malformed."""
    credential = credential.strip().removeprefix(BOM)
    if not credential.isprintable() or max(credential, default="") > "\xff":
        raise Failure(
            f"{source} has a character that is invalid in a key or token, such as a curly quote "
            "or a line break. Copy it again.",
            EXIT_USAGE,
        )
    return normalize_key(credential)


def read_piped_line() -> str:
    """Read one line from standard input, accepting a byte order mark and UTF-16."""
    line = sys.stdin.buffer.readline(FILE_BYTES_MAX)
    # In UTF-16, the end of a line has a second byte.
    for data in (line, line + b"\0"):
        with suppress(ValueError):
            return decode_text(data).strip()
    raise Failure("The standard input is not UTF-8. Pass only the secret.", EXIT_USAGE)


def read_ca(path: str) -> str:
    """Return the certificates in a file. Raise `Failure` if it cannot be read."""
    try:
        with open(path, "rb") as file:
            return read_certificates(file.read(FILE_BYTES_MAX))
    except OSError as error:
        raise Failure(f"{path} cannot be read: {error.strerror}.", EXIT_USAGE) from None
    except ValueError as error:
        raise Failure(f"The certificate authority {path} {error}.", EXIT_USAGE) from None
