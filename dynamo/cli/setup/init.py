"""The verb `dynamo init`."""

from __future__ import annotations

import os
import socket
import sys
from itertools import count, filterfalse
from pathlib import Path
from shlex import join
from typing import TYPE_CHECKING, Any

import click

from dynamo.cli.failure import WRONG_USE, Failure
from dynamo.cli.node_list import is_loopback
from dynamo.cli.setup.invite import CONF
from dynamo.cli.verbs.unit import node_command

if TYPE_CHECKING:
    from dynamo.config import Config

PORTS = {"api": 8001, "cluster": 7001, "s3": 9001}
ELSEWHERE = ("192.0.2.1", 9)
"""An address that no machine has (RFC 5737). The way there is the way out of this machine."""

SECRET = "DYNAMO_CLUSTER_SECRET"
HEAD = "# `dynamo init` has written this. All other settings have their defaults.\n"


@click.command()
@click.option("--join", "seeds", multiple=True, metavar="HOST:PORT", help="A member to join.")
@click.option("--name", help="The name of the node. By default that of this machine.")
@click.option(
    "--address",
    metavar="HOST",
    help="The address at which others reach this machine. By default, `dynamo` finds it out.",
)
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="KEY=VALUE",
    help="Any other setting of a node, such as node.zone=rack2.",
)
@click.option("--conf", default=CONF, show_default=True, help="The file to write.")
@click.option("--no-start", is_flag=True, help="Only write the file.")
def command(
    seeds: tuple[str, ...],
    name: str | None,
    address: str | None,
    settings: tuple[str, ...],
    conf: str,
    no_start: bool,
) -> None:
    """Configure a node on this machine, and start it.

    The first node of a cluster prints the command that adds another one. `dynamo invite` prints it
    again. If other machines can reach the node, it asks its clients for keys, and talks over TLS.
    """
    words = node_command(conf)
    if os.path.exists(conf):
        raise Failure(
            f"{conf} exists already. This command starts its node:\n    {join(words)}\n"
            f"To configure it anew, such as with another secret, rename {conf} first. Use the "
            "same name and data_dir, or the node does not find its files."
        )
    # This needs packages that take long to import.
    from dynamo.config import ConfigError

    values = _values(seeds, name, address or _own_address(seeds), settings)
    try:
        _configure(conf, values)
    except ConfigError as error:
        raise Failure(": ".join(filter(None, (error.key, error.problem))), WRONG_USE) from None
    except OSError as error:
        raise Failure(f"{error.filename or conf} cannot be written: {error.strerror}.") from None
    click.echo(f"{conf} is written. This command starts the node:\n    {join(words)}", err=True)
    if not no_start:
        click.echo("It starts now. Ctrl-C stops it.", err=True)
        os.environ.pop(SECRET, None)  # The node reads it from the file, as it will next time.
        os.execv(words[0], words)


def _configure(conf: str, values: dict[str, Any]) -> None:
    """Write the configuration file and the secret. If anything is wrong, no file stays."""
    import yaml

    from dynamo.config import build, load
    from dynamo.config.secret_files import has_secrets

    path = Path(conf).absolute()
    config = build(values, base=path.parent, host_name=socket.gethostname())
    is_given = config.cluster.secret or config.cluster.secret_file
    secret = "" if is_given else os.environ.get(SECRET, "").strip() or _ask_for_secret(config)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(0o600 if has_secrets(values.get("cluster")) else 0o666, exist_ok=False)
    try:
        path.write_text(HEAD + yaml.safe_dump(values, sort_keys=False))
        load(conf, host_name=socket.gethostname())
        if secret:
            _store_secret(config, secret)
    except BaseException:
        path.unlink()
        raise


def _store_secret(config: Config, secret: str) -> None:
    """Store the secret of the cluster. Keep a former one: files may be encrypted with it."""
    from dynamo.config.secret_folder import SecretFolder

    folder = SecretFolder(config.node.data_dir)
    if folder.read("cluster") not in (None, secret):
        names = (folder.where / f"cluster.{number}" for number in count(1))
        kept = (folder.where / "cluster").rename(next(filterfalse(Path.exists, names)))
        click.echo(f"This node had another secret. It is now in {kept}.", err=True)
    folder.write("cluster", f"{secret}\n")


def _values(
    seeds: tuple[str, ...], name: str | None, address: str, settings: tuple[str, ...]
) -> dict[str, Any]:
    """Return the content of the configuration file."""
    from dynamo.config.validation import is_text
    from dynamo.config.yaml_text import read_value

    address = address.strip("[]")
    if address.count(":") == 1:
        raise click.UsageError(
            "--address takes a host without a port. For other ports, add settings such as "
            "--set listen.api=HOST:PORT."
        )
    host = f"[{address}]" if ":" in address else address
    anywhere = "[::]" if ":" in address else "0.0.0.0"
    listen = host if is_loopback(address) else anywhere
    values: dict[str, Any] = {
        "node": {"name": name or socket.gethostname()},
        "listen": {key: f"{listen}:{port}" for key, port in PORTS.items()},
    }
    if listen != host:
        values["advertise"] = {key: f"{host}:{port}" for key, port in PORTS.items()}
    if seeds:
        values["cluster"] = {"seeds": list(seeds)}
    for setting in settings:
        key, equals, text = setting.partition("=")
        *sections, field = key.split(".")
        if not equals or not (sections or field == "access"):
            raise click.UsageError(f"{setting!r} is no setting. Write it like node.zone=rack2.")
        place = values
        for section in sections:
            place = place.setdefault(section, {})
            if not isinstance(place, dict):
                raise click.UsageError(f"{key} is no setting, because {section} has no keys.")
        # A name such as 007 or no stays as it is typed.
        is_plain = is_text(key) and not text.startswith(("[", '"', "'")) and text != "null"
        place[field] = text if is_plain else read_value(text)
    return values


def _own_address(seeds: tuple[str, ...]) -> str:
    """Return the address with which this machine reaches the first seed, or the network."""
    host, _, port = seeds[0].rpartition(":") if seeds else ("", "", "")
    there = (host.strip("[]"), int(port)) if host and port.isdecimal() else ELSEWHERE
    try:
        family = socket.getaddrinfo(*there, type=socket.SOCK_DGRAM)[0][0]
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(there)  # For UDP this sends nothing.
            return str(probe.getsockname()[0])
    except (OSError, OverflowError, UnicodeError):
        return "127.0.0.1"


def _ask_for_secret(config: Config) -> str:
    """Return the secret of the cluster that the node joins, or "" if it needs none."""
    from dynamo.config.first_start import other_seeds
    from dynamo.config.seed_inquiry import ask_seeds

    seeds = other_seeds(config)
    # A cluster on one machine needs no secret.
    if not seeds or config.listen.cluster.is_loopback:
        return ""
    if ask_seeds(seeds, config.cluster.name).has_no_secret:
        return ""
    if sys.stdin.isatty():
        asked = "Secret of the cluster (`dynamo invite` on one of its nodes prints it)"
        return str(click.prompt(asked, hide_input=True, err=True))
    line = sys.stdin.readline().strip()
    if not line:
        raise Failure(
            "To join, a node needs the secret of the cluster. `dynamo invite` on one of its "
            "nodes prints the whole command.",
            WRONG_USE,
        )
    return line
