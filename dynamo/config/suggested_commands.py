"""Builds ready-to-paste shell commands for adding a node and for accessing the cluster.

They appear in the output of `dynamo invite` and in the log of a cluster's first node.
"""

from collections.abc import Iterator
from pathlib import Path
from shlex import quote

from dynamo.config.first_start import Preparation
from dynamo.config.schema import Config
from dynamo.config.secret_folder import SecretFolder
from dynamo.config.shared_settings import DURATIONS, settings_for_new_node
from dynamo.config.variables import VARIABLE
from dynamo.config.webhooks import SECTION as WEBHOOKS
from dynamo.config.yaml_text import format_value


def format_invite_command(config: Config) -> str:
    """Return the command that adds a node to this node's cluster, on another machine.

    The configuration must have the secret of the cluster, if there is one.
    """
    words = ["dynamo", "init", "--join", str(config.advertise.cluster)]
    words += ["--set", "cluster.join_only=true"]
    values = settings_for_new_node(config).values
    if len(config.cluster.listed_secrets) == 1 and config.cluster.secrets:
        words.insert(0, f"DYNAMO_CLUSTER_SECRET={quote(config.cluster.secrets[0])}")
        del values["cluster.secret"]
    for key, value in values.items():
        text = _format_duration(value) if key in DURATIONS else _format_option(value)
        words += ["--set", quote(f"{key}={text}")]
    return " ".join(words)


def list_manual_steps(config: Config) -> Iterator[str]:
    """Yield what the operator must add to the command from `format_invite_command`."""
    file_keys = settings_for_new_node(config).files
    if options := [f"--set {key}=FILE" for key in file_keys if key != WEBHOOKS]:
        yield (
            "This node uses your own certificates. Put such files on the new machine, and add: "
            f"{' '.join(options)}"
        )
    if config.cluster.tls.cert is not None:
        yield "The certificate in cluster.tls.cert must be issued for the new node's name."
    if WEBHOOKS in file_keys:
        yield f"Copy {WEBHOOKS} to the new node's configuration, with the CA files that it names."
    for name in ("admin_token", "metrics_token"):
        if getattr(config.cluster, name) and (file := getattr(config.cluster, f"{name}_file")):
            yield (
                f"The command contains the token from {file}. To keep it out of the command line "
                f"and the configuration, copy that file, and replace cluster.{name}=... with "
                f"{quote(f'cluster.{name}_file={file}')}"
            )
    if (admin := config.listen.admin) and not (admin.is_wildcard or admin.is_loopback):
        yield "The command binds listen.admin to 127.0.0.1. Change that to reach it from elsewhere."


def _format_duration(seconds: float | None) -> str:
    """Return a duration in the largest unit that divides it, such as 1h."""
    for unit, unit_s in (("d", 86400), ("h", 3600), ("min", 60), ("s", 1)):
        if seconds and seconds % unit_s == 0:
            return f"{int(seconds // unit_s)}{unit}"
    return format_value(seconds)


def _format_option(value: object) -> str:
    """Return the text that `dynamo init --set` reads as this value."""
    if not isinstance(value, str):
        return format_value(value)
    is_syntax = value.startswith(("[", '"', "'")) or value == "null" or VARIABLE.search(value)
    return format_value(value) if is_syntax else value


def format_credential(secret: str, file: Path | None) -> str:
    """Return a shell expression for a secret, which reads it from `file` if that is given."""
    return quote(secret) if file is None else f'"$(cat {quote(str(file))})"'


def format_login_command(preparation: Preparation, variable: str, expression: str) -> str:
    """Return the `dynamo login` command, with `variable` set to a shell expression."""
    words = [f"{variable}={expression}", "dynamo", "login", quote(node_url(preparation))]
    if preparation.certificate_secrets:
        authority_file = SecretFolder(preparation.config.node.data_dir).path / "ca.pem"
        words += ["--ca", quote(str(authority_file))]
    return " ".join(words)


def node_url(preparation: Preparation) -> str:
    config = preparation.config
    is_secured = bool(preparation.certificate_secrets) or config.tls.cert is not None
    return f"http{'s' if is_secured else ''}://{config.advertise.api}"
