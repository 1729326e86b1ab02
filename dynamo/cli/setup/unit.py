"""The subcommand `dynamo unit`."""

import os
import pwd
import sys
from collections.abc import Iterator
from contextlib import suppress
from shlex import quote

import click

from dynamo.cli.setup.programs import find_program, list_twistd_arguments
from dynamo.cli.setup.service_paths import (
    ServicePaths,
    ServiceUser,
    find_private_ancestor,
    find_service_paths,
    list_access_problems,
)
from dynamo.client.failure import Failure
from dynamo.kernel.hosts import PROCESSES_MAX
from dynamo.runtime.systemd_sandbox import (
    DYNAMIC_USER_IDS,
    HOME_FOLDERS,
    SYSTEM_FOLDERS,
    is_below,
)
from dynamo.runtime.systemd_service import ENVIRONMENT_FILE, MEMORY_DIR, MEMORY_VARIABLE, UNIT_FILE
from dynamo.text.decoding import unquote
from dynamo.text.systemd import quote_path

DEFAULT_CONF = "/etc/dynamo/node.yaml"
DATA_DIR = "/var/lib/dynamo"
PRIVATE_DATA_DIR = "/var/lib/private/dynamo"
MOUNT_TABLES = ("/proc/self/mounts", "/etc/fstab")
MOUNT_FOLDERS = ("/mnt", "/media", "/srv")
"""Where disks are usually mounted."""

USER = "dynamo"
ADD_USER = f"useradd --system --home-dir {DATA_DIR} --shell /usr/sbin/nologin {USER}"

STATIC_USER = f"""\
# If this user does not exist, create it with: {ADD_USER}
User={USER}
# With `strict`, a disk that is added later would be read-only after the next restart.
ProtectSystem=full
ProtectHome=read-only
PrivateTmp=yes
NoNewPrivileges=yes
RestrictSUIDSGID=yes
RemoveIPC=yes"""

DYNAMIC_USER = f"""\
# systemd keeps the data in {PRIVATE_DATA_DIR}, and makes {DATA_DIR} a link to it.
# If you mount a disk at {DATA_DIR} before the first start, run `dynamo unit` again.
DynamicUser=yes
ReadWritePaths={" ".join(f"-{folder}" for folder in MOUNT_FOLDERS)}"""

UNIT = """\
# Save this as {unit_file}. Then run:
#     {twistd} --help > /dev/null
#     systemctl daemon-reload
#     systemctl enable --now dynamo
# The first command lets Twisted write its list of plugins.
# In {conf}, node.data_dir must be {data_dir}.
[Unit]
Description=A node of the dynamo object store
Wants=network-online.target
After=network-online.target
RequiresMountsFor={required_folders}
# Never give up: an address or a secret file may appear long after the boot.
StartLimitIntervalSec=0

[Service]
# The start is complete when the ports are open. `systemctl status` says if the node serves clients.
Type=notify
ExecStart={command}
# Only a restart applies new settings. With an ExecReload, `reload-or-restart` would skip it.
EnvironmentFile=-{environment_file}
{processes}# A start waits for no other node. But it may have to rebuild a large damaged store.
TimeoutStartSec=infinity
TimeoutStopSec=30
Restart=on-failure
RestartSec=5
# A node with several processes starts one again by itself.
OOMPolicy=continue
{user}
{writable_paths}StateDirectory=dynamo
# Here the node records that it has a store, so that it notices the loss of its data directory.
StateDirectory=dynamo-memory
Environment={memory_variable}={memory_dir}
# Other users of this machine must not read the files.
StateDirectoryMode=0700
UMask=0077
LimitNOFILE=65536
# The node has no capability. A drop-in can grant these with AmbientCapabilities.
CapabilityBoundingSet=CAP_NET_BIND_SERVICE CAP_DAC_READ_SEARCH CAP_DAC_OVERRIDE
LockPersonality=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
SystemCallArchitectures=native
# mincore tells the node which reads would wait for the disk.
SystemCallFilter=@system-service mincore
SystemCallErrorNumber=EPERM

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
    if twistd is None:
        raise Failure("This installation lacks twistd. Install dynamo into a virtual environment.")
    conf = os.path.abspath(conf)
    paths = find_service_paths(conf, DATA_DIR)
    user = _find_static_user() or ServiceUser(USER)
    is_static = _needs_static_user(has_user=user.user_id is not None)
    unit = UNIT.format(
        unit_file=UNIT_FILE,
        environment_file=ENVIRONMENT_FILE,
        memory_variable=MEMORY_VARIABLE,
        memory_dir=MEMORY_DIR,
        twistd=quote(twistd),
        conf=conf,
        data_dir=quote_path(paths.data_dir),
        required_folders=" ".join(
            map(quote_path, filter(None, (paths.data_dir, paths.metadata_dir)))
        ),
        command=" ".join(map(quote_for_systemd, (twistd, *list_twistd_arguments(conf)))),
        processes=f"Environment=DYNAMO_NODE_PROCESSES={processes}\n" if processes else "",
        user=STATIC_USER if is_static else DYNAMIC_USER,
        writable_paths="".join(
            f"ReadWritePaths={quote_path(f'-{folder}')}\n"
            for folder in _list_protected_folders(paths, is_static=is_static)
        ),
    )
    click.echo(unit, nl=False)
    for advice in _list_advice(twistd, paths, user, is_static=is_static):
        click.echo(advice, err=True)


def _list_protected_folders(paths: ServicePaths, *, is_static: bool) -> list[str]:
    """Return the node's folders that the unit would make read-only.

    The others are not listed, because systemd mounts each listed folder. That would keep its disk
    in use after the operator has unmounted it.
    """
    folders = [folder for folder in paths.written_folders if not is_below(folder, [DATA_DIR])]
    if is_static:
        protected_folders = (*SYSTEM_FOLDERS, *HOME_FOLDERS)
        return [path for path in folders if is_below(os.path.realpath(path), protected_folders)]
    return [path for path in folders if not is_below(os.path.realpath(path), MOUNT_FOLDERS)]


def _list_advice(
    twistd: str, paths: ServicePaths, user: ServiceUser, *, is_static: bool
) -> Iterator[str]:
    """Yield what the operator must do before the service can start."""
    # systemd gives the state directory to the user.
    outside_paths = paths._replace(
        written_folders=tuple(p for p in paths.written_folders if not is_below(p, [DATA_DIR])),
        read_files=tuple(path for path in paths.read_files if not is_below(path, [DATA_DIR])),
    )
    problems = list(list_access_problems(outside_paths, user))
    if user.user_id is None and is_static:
        yield f"Create the user of the service before you start it: {ADD_USER}"
    elif user.user_id is None and problems:
        yield (
            "These paths need a permanent user. Stop the service if it runs, create the user, and "
            f"run `dynamo unit` again: {ADD_USER}"
        )
    yield from problems
    for program in (twistd, os.path.realpath(sys.executable)):
        if private_folder := find_private_ancestor(program, user):
            yield (
                f"The service runs as a separate user, which cannot read {private_folder}. Install "
                "dynamo into another directory, such as /opt/dynamo."
            )
            break


def _needs_static_user(*, has_user: bool) -> bool:
    """Return True if the service has a user, or systemd could not move its data directory.

    systemd renames the directory when the kind of user changes, which fails for a mount point.
    """
    if not os.path.islink(DATA_DIR):
        return has_user or DATA_DIR in _list_mount_points()
    if not os.readlink(DATA_DIR).endswith("private/dynamo"):
        return True
    return has_user and not any(is_below(path, [PRIVATE_DATA_DIR]) for path in _list_mount_points())


def _list_mount_points() -> Iterator[str]:
    for table in MOUNT_TABLES:
        with suppress(OSError), open(table, errors="replace") as lines:
            rows = (line.partition("#")[0].split() for line in lines)
            yield from (row[1].rstrip("/") for row in rows if len(row) > 1)


def _find_static_user() -> ServiceUser | None:
    """Return the service's user. A dynamic one, which exists while it runs, does not count."""
    try:
        entry = pwd.getpwnam(USER)
    except KeyError:
        return None
    if entry.pw_uid in DYNAMIC_USER_IDS:
        return None
    return ServiceUser(USER, entry.pw_uid, tuple(os.getgrouplist(USER, entry.pw_gid)))


def quote_for_systemd(word: str) -> str:
    """Quote a word of a command line, in which systemd also expands variables."""
    return quote_path(word.replace("$", "$$"))
