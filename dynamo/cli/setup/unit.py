"""The subcommand `dynamo unit`."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

import click

from dynamo.cli.setup.programs import find_program, list_twistd_arguments
from dynamo.client.failure import Failure
from dynamo.kernel.hosts import PROCESSES_MAX
from dynamo.text.decoding import unquote

DEFAULT_CONF = "/etc/dynamo/node.yaml"
DATA_DIR = "/var/lib/dynamo"
MOUNT_TABLES = ("/proc/self/mounts", "/etc/fstab")
USER = "dynamo"
ADD_USER = f"useradd --system --home-dir {DATA_DIR} --shell /usr/sbin/nologin {USER}"

STATIC_USER = f"""\
# Create this user with: {ADD_USER}
User={USER}
ProtectSystem=strict
ProtectHome=read-only
PrivateTmp=yes
NoNewPrivileges=yes
RestrictSUIDSGID=yes
RemoveIPC=yes"""

DYNAMIC_USER = f"""\
# systemd keeps the data in /var/lib/private/dynamo, and makes {DATA_DIR} a link to it.
# If you mount a disk at {DATA_DIR} before the first start, run `dynamo unit` again.
DynamicUser=yes"""

UNIT = """\
# Save this as /etc/systemd/system/dynamo.service. Then run:
#     {twistd} --help > /dev/null        (lets Twisted write its list of plugins)
#     systemctl daemon-reload
#     systemctl enable --now dynamo
# In {conf}, node.data_dir must be /var/lib/dynamo.
[Unit]
Description=A node of the dynamo object store
Wants=network-online.target
After=network-online.target
RequiresMountsFor=/var/lib/dynamo

[Service]
# The start is complete when the ports are open. `systemctl status` says if the node serves clients.
Type=notify
ExecStart={command}
EnvironmentFile=-/etc/dynamo/environment
{processes}# A start waits for no other node. But it may have to rebuild a large damaged store.
TimeoutStartSec=infinity
TimeoutStopSec=30
Restart=on-failure
# A node with several processes starts one again by itself.
OOMPolicy=continue
{user}
StateDirectory=dynamo
# Other users of this machine must not read the files.
StateDirectoryMode=0700
UMask=0077
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""


def _check_processes(
    context: click.Context, option: click.Parameter, value: str | None
) -> str | None:
    value = value and unquote(value).lower()
    if value not in (None, "auto", *map(str, range(1, PROCESSES_MAX + 1))):
        raise click.BadParameter(f"Give a number from 1 to {PROCESSES_MAX}, or auto.")
    return value


processes_option = click.option(
    "--processes",
    metavar="N",
    callback=_check_processes,
    help="The number of processes, or auto for one per CPU core. Defaults to 1.",
)


@click.command()
@click.option(
    "--conf",
    default=DEFAULT_CONF,
    show_default=True,
    type=click.Path(dir_okay=False),
    help="The node's configuration file.",
)
@processes_option
def command(conf: str, processes: str | None) -> None:
    """Print a systemd unit that runs a node with this installation."""
    twistd = find_program("twistd")
    options = list_twistd_arguments(conf)
    if twistd is None:
        raise Failure("This installation lacks twistd. Install dynamo into a virtual environment.")
    command_line = " ".join(_quote_for_systemd(word) for word in (twistd, *options))
    environment_line = f"Environment=DYNAMO_NODE_PROCESSES={processes}\n" if processes else ""
    user = STATIC_USER if _needs_static_user() else DYNAMIC_USER
    click.echo(
        UNIT.format(
            twistd=twistd,
            conf=options[-1],
            command=command_line,
            processes=environment_line,
            user=user,
        ),
        nl=False,
    )
    if user == STATIC_USER and not _has_user():
        click.echo(f"Create the user of the service before you start it: {ADD_USER}", err=True)
    private_folder = _find_private_ancestor(twistd) or _find_private_ancestor(
        os.path.realpath(sys.executable)
    )
    if private_folder:
        click.echo(
            f"The service runs as a separate user, which cannot read {private_folder}. Install "
            "dynamo into another directory, such as /opt/dynamo.",
            err=True,
        )


def _needs_static_user() -> bool:
    """Return True if the service has a user, or systemd could not move its data directory.

    For a dynamic user, systemd renames the directory, which fails for a mount point.
    """
    if os.path.islink(DATA_DIR):
        return not os.readlink(DATA_DIR).endswith("private/dynamo")
    return _has_user() or any(map(_has_data_dir_mount, MOUNT_TABLES))


def _has_data_dir_mount(table: str) -> bool:
    with suppress(OSError), open(table, errors="replace") as lines:
        rows = (line.partition("#")[0].split() for line in lines)
        return any(len(row) > 1 and row[1].rstrip("/") == DATA_DIR for row in rows)
    return False


def _has_user() -> bool:
    return os.path.expanduser(f"~{USER}") != f"~{USER}"


def _quote_for_systemd(path: str) -> str:
    """Quote a path for a systemd unit file."""
    path = path.replace("%", "%%").replace("$", "$$")
    if path.isprintable() and not any(c in path for c in " '\"\\"):
        return path
    return '"' + path.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _find_private_ancestor(path: str) -> str:
    """Return the outermost ancestor of `path` that other users cannot enter, or ""."""
    outermost_folder = ""
    while path != "/":
        path = os.path.dirname(path)
        if not os.stat(path).st_mode & 0o001:
            outermost_folder = path
    return outermost_folder
