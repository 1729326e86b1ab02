"""The `secrets` directory within a data directory, which holds a node's generated secrets.

    cluster        the secret that all members share
    rotated        the secrets since `dynamo secret rotate` (`dynamo.config.rotated_secrets`)
    admin          the admin token, on the node that has started the cluster or has replaced it
    first_key      the first access key, on the node that has made it; the node never reads it
    name           the name that `dynamo init` has given the cluster
    adopted_name   the name that the node has taken from its seeds, if its configuration has none
    container      the host name of the container that last took over the volume
    clients        the secret behind the certificates for clients, if the cluster has no secret
    ca.pem         the certificate authority that clients of this cluster can trust
    members.pem    the authority that members trust, unless the operator signs their certificates

Only the node's user can read the directory. The node reads the files at each start, so an
operator can change them (docs/guides/security.md).
"""

import base64
import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import attrs
import msgspec

from dynamo.common.atomic_file import chown_like, replace_file
from dynamo.config.client_certificates import has_same_authorities
from dynamo.config.rotated_secrets import RotatedSecrets
from dynamo.config.schema import ConfigError
from dynamo.config.secret_files import has_bom, read_secret
from dynamo.config.validation import check_setting
from dynamo.config.verbatim import needs_legacy_parsing
from dynamo.kernel.storage.disk.files import check_writable, make_private_directory, suggest_remedy

SECRET_BYTES = 32


def new_secret(random_bytes: Callable[[int], bytes]) -> str:
    """Generate a random secret that needs no shell quoting."""
    text = base64.urlsafe_b64encode(random_bytes(SECRET_BYTES), padded=False).decode()
    # A leading hyphen could be mistaken for a command-line option.
    return text.replace("-", "x", 1) if text.startswith("-") else text


@attrs.define
class SecretFolder:
    """The `secrets` directory in `data_dir`. Neither needs to exist yet."""

    data_dir: Path

    @property
    def path(self) -> Path:
        return self.data_dir / "secrets"

    def read(self, name: str) -> str | tuple[str | None, ...] | None:
        """Return the secret in a file, a tuple if there are several, or None if it is missing.

        Raise `ConfigError` if the file is unreadable or invalid.
        """
        path = self.path / name
        try:
            keeps_bom = has_bom(path) and needs_legacy_parsing(self.data_dir, f"secrets/{name}")
            secret = read_secret(path, is_list=name == "cluster", keeps_bom=keeps_bom)
            if name == "admin":
                check_setting("cluster.admin_token", secret)
            return secret
        except FileNotFoundError:
            return None
        except ConfigError as error:
            raise ConfigError("", f"{path}: {error.problem}") from None
        except OSError as error:
            problem = f"{path} cannot be read ({error.strerror}); {suggest_remedy(error.errno)}"
            raise ConfigError("", problem) from None
        except ValueError as error:
            # Without the secret of the cluster, nobody can read keys and encrypted files.
            advice = "Copy it from another node or a backup" if name == "cluster" else "Correct it"
            raise ConfigError("", f"{path} {error}. {advice}") from None

    def write(self, name: str, text: str) -> None:
        """Durably write an owner-only file unless it is unchanged. May raise `ConfigError`."""
        self._write(self.path / name, text)

    def write_client_authorities(self, pem: bytes) -> None:
        """Write `ca.pem`. If that fails, as on a full disk, an equivalent old file is enough."""
        try:
            self.write("ca.pem", pem.decode())
        except ConfigError:
            with suppress(OSError, ValueError):
                if has_same_authorities(pem, (self.path / "ca.pem").read_bytes()):
                    return
            raise

    def read_rotated(self) -> RotatedSecrets:
        """Return the content of the file `rotated`. Raise `ConfigError` if it cannot be used."""
        try:
            return msgspec.json.decode(str(self.read("rotated") or "{}"), type=RotatedSecrets)
        except msgspec.MsgspecError:
            problem = f"{self.path / 'rotated'} is damaged. Copy it from another node"
            raise ConfigError("", problem) from None

    def write_rotated(self, rotated: RotatedSecrets) -> None:
        """Persist the secret rotation state and, once complete, the new cluster secret."""
        if (
            len(rotated.secrets) == 1
        ):  # This comes first, because a step recorded in `rotated` is not repeated after a crash.
            self.write("cluster", f"{rotated.secrets[0]}\n")
        self.write("rotated", json.dumps(msgspec.structs.asdict(rotated)) + "\n")

    def delete(self, name: str) -> None:
        (self.path / name).unlink(missing_ok=True)

    def _write(self, path: Path, text: str) -> None:
        try:
            self._replace(path, text)
        except OSError as error:
            failed_path = error.filename or path
            problem = (
                f"{failed_path} cannot be written ({error.strerror}); {suggest_remedy(error.errno)}"
            )
            raise ConfigError("", problem) from None

    def _replace(self, path: Path, text: str) -> None:
        make_private_directory(str(self.data_dir))
        make_private_directory(str(self.path))
        with suppress(OSError):  # A file that cannot be read is replaced too.
            if path.read_bytes() == text.encode():
                return
        chown_like(self.data_dir, self.path)
        replace_file(path, text.encode(), owner_of=self.data_dir)


@attrs.define
class DryRunSecretFolder(SecretFolder):
    """A `SecretFolder` that only checks that it could write, and keeps new files in memory."""

    _texts: dict[Path, str] = attrs.field(factory=dict)

    def read(self, name: str) -> str | tuple[str | None, ...] | None:
        return self._texts.get(self.path / name, "").strip() or super().read(name)

    def _replace(self, path: Path, text: str) -> None:
        with suppress(OSError):
            if path.read_bytes() == text.encode():
                return
        check_writable(path.parent, text.encode())
        self._texts[path] = text
