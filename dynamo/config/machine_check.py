"""A check that this machine can listen on the addresses in the configuration.

`dynamo.config.parsing` only checks the form of an address. A well-formed address may still belong
to another machine, or another process may use its port. So each port is opened once and closed
again.
"""

import errno
import os
import socket
from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any

import msgspec

from dynamo.common.paths import exists, is_dir
from dynamo.config.environment import add_error_location
from dynamo.config.schema import Config, ConfigError
from dynamo.kernel.settings import Address

_BIND_PROBLEMS = {
    errno.EADDRINUSE: "is in use by another process; if that is not this node, use another port",
    errno.EADDRNOTAVAIL: "is not an address of this machine; use one that is, or 0.0.0.0 for all",
    errno.EACCES: "may not be opened by this user; use a port above 1023",
}


def check_usable(config: Config, source: str, environ: Mapping[str, str] = frozendict()) -> Config:
    """Return the configuration with IP addresses in place of host names in `listen`.

    Raise `ConfigError` if this machine cannot listen on one of them. Its text names the file
    `source`, or the variable in `environ` that gave the address.
    """
    listen = {}
    for key in ("api", "cluster", "s3", "admin"):
        address: Address | None = getattr(config.listen, key)
        if address is None:
            continue
        try:
            listen[key] = _resolve(address)
            _test_bind(listen[key], socket.SOCK_STREAM)
            if key == "cluster":
                _test_bind(listen[key], socket.SOCK_DGRAM)
        except socket.gaierror, UnicodeError:
            problem = f"{address.host} has no IP address; correct the name or use an IP address"
            refusal = ConfigError(f"listen.{key}", f"{problem}, e.g. 127.0.0.1")
            raise add_error_location(refusal, source, environ) from None
        except OSError as error:
            reason = _BIND_PROBLEMS.get(
                error.errno or 0, f"cannot be opened ({os.strerror(error.errno or 0)})"
            )
            refusal = ConfigError(f"listen.{key}", f"{address} {reason}")
            raise add_error_location(refusal, source, environ) from None
    return msgspec.structs.replace(config, listen=msgspec.structs.replace(config.listen, **listen))


def is_address_free(address: Address) -> bool:
    """Return True if this machine can listen on a cluster address, by TCP and by UDP."""
    try:
        _test_bind(address, socket.SOCK_STREAM)
        _test_bind(address, socket.SOCK_DGRAM)
    except OSError, OverflowError:
        return False
    return True


def is_foreign_address(host: str) -> bool:
    """Return True if `host` is an IP address that this machine does not have."""
    try:
        ip_address(host)
        _test_bind(Address(host, 0), socket.SOCK_DGRAM)
    except ValueError:
        return False
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False


def check_twistd_paths(options: Mapping[str, Any]) -> None:
    """Raise `ConfigError` if a path option is unusable, before twistd fails with a traceback."""
    folder = options.get("rundir") or "."
    if not is_dir(folder, if_unknown=False):
        raise ConfigError(
            "--rundir", f"{folder} is not a directory; give one that exists", "twistd"
        )
    is_daemon = not (options.get("nodaemon") or options.get("debug") or options.get("syslog"))
    log_file = options.get("logfile") or ("twistd.log" if is_daemon else "")
    pid_file = options.get("pidfile") and os.path.join(folder, options["pidfile"])
    for option, path in (("--logfile", log_file), ("--pidfile", pid_file)):
        if not path or path == "-":
            continue
        existing_path = (
            path if exists(path, if_unknown=False) else os.path.dirname(os.path.abspath(path))
        )
        if is_dir(path, if_unknown=False) or not os.access(existing_path, os.W_OK):
            problem = (
                f"{path} cannot be written; give a file in a directory that this user can write to"
            )
            raise ConfigError(option, problem, "twistd")


def _resolve(address: Address) -> Address:
    """Resolve a host name, preferring IPv4 as other nodes do."""
    address_infos = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    address_infos.sort(key=lambda info: info[0] != socket.AF_INET)
    return Address(str(address_infos[0][4][0]), address.port)


def _test_bind(address: Address, socket_type: socket.SocketKind) -> None:
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    with socket.socket(family, socket_type) as probe:
        if socket_type is socket.SOCK_STREAM:
            # The node sets this too, so that connections of its last run do not block the port.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(address)
