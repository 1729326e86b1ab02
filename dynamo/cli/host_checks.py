"""Checks of the machine on which the command runs, for `dynamo doctor`."""

from __future__ import annotations

import os
import shutil
import socket
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from dynamo.cli_support.session import Session
from dynamo.runtime.paths import exists
from dynamo.runtime.systemd_service import add_service_variables
from dynamo.text.phrases import escape_control_chars, render_duration, render_names, render_size

if TYPE_CHECKING:
    from dynamo.config import Config

CLOCK_SKEW_MAX_S = 2.0
"""The smallest clock skew that is reported. The Date header has one-second resolution."""

FREE_FRACTION_MIN = 0.05
"""The fraction of a disk that should be free."""

CONNECT_S = 1.0


class CheckResult(NamedTuple):
    """The result of one check."""

    severity: str
    """`ok`, `note`, `warn` or `bad`."""

    message: str
    advice: str = ""
    """Advice to the user, "" if there is nothing to do."""


def check_clock_skew(node: str, ahead_s: float) -> CheckResult:
    """Assess the clock skew, given that the local clock is `ahead_s` seconds ahead of `node`."""
    if abs(ahead_s) < CLOCK_SKEW_MAX_S:
        return CheckResult("ok", f"The clock agrees with {escape_control_chars(node)}.")
    direction = "ahead of" if ahead_s > 0 else "behind"
    return CheckResult(
        "warn",
        f"The clock is {render_duration(abs(ahead_s))} {direction} that of "
        f"{escape_control_chars(node)}.",
        "Enable NTP: timedatectl set-ntp true",
    )


def check_configuration(session: Session, path: str) -> Iterator[CheckResult]:
    """Check a node's configuration file, and the ports, the disk and the seeds that it names."""
    # Imported lazily to keep startup fast.
    from dynamo.config import ConfigError, load
    from dynamo.config.machine_check import check_usable

    environ = add_service_variables(path, os.environ)
    try:
        config = load(path, host_name=socket.gethostname(), environ=environ)
        yield CheckResult("ok", f"{escape_control_chars(path)} is valid.")
        yield from (CheckResult("warn", escape_control_chars(warning)) for warning in config.doubts)
        if _is_running(session, config):
            yield CheckResult(
                "ok", f"{escape_control_chars(config.node.name)} is running on {config.listen.api}."
            )
        else:
            check_usable(config, path, environ)
            yield CheckResult("ok", "Its ports are free.")
            yield from _check_data_dirs(config)
    except ConfigError as error:
        yield CheckResult(
            "bad",
            escape_control_chars(str(error)),
            "Correct the file. The node cannot start with it.",
        )
        return
    yield _check_disk(str(config.node.data_dir))
    yield from _check_advertised_addresses(config)
    yield from _check_certificate(config)
    yield from _check_seeds(config)


def find_running_node(session: Session, path: str) -> str | None:
    """Return the address at which the node of a configuration file responds, if it does."""
    from dynamo.config import ConfigError, load

    environ = add_service_variables(path, os.environ)
    try:
        config = load(path, host_name=socket.gethostname(), environ=environ)
    except ConfigError:
        return None  # `check_configuration` reports this.
    if not _is_running(session, config):
        return None
    address = config.listen.api
    if address.is_wildcard:
        address = address._replace(host="::1" if ":" in address.host else "127.0.0.1")
    return str(address)


def _check_advertised_addresses(config: Config) -> Iterator[CheckResult]:
    """Report advertised addresses that lead to this node only if they are forwarded."""
    from dynamo.config.machine_check import is_foreign_address

    settings_by_host: dict[str, list[str]] = {}
    for key in ("api", "cluster", "s3"):
        if (address := getattr(config.advertise, key)) and is_foreign_address(address.host):
            settings_by_host.setdefault(address.host, []).append(f"advertise.{key}")
    for host, settings in settings_by_host.items():
        yield CheckResult(
            "note",
            f"The node advertises {host}, which is not an address of this machine.",
            f"Unless that address is forwarded, correct {render_names(settings)}, and restart the "
            "node.",
        )
    if config.advertise.cluster.port != config.listen.cluster.port:
        yield CheckResult(
            "note",
            f"The node listens on {config.listen.cluster}, but advertises "
            f"{config.advertise.cluster}.",
            "Unless that port is forwarded, correct advertise.cluster, or no node can reach it.",
        )


def _is_running(session: Session, config: Config) -> bool:
    try:
        response = session.client_of(str(config.listen.api), CONNECT_S).get_once("/healthz")
    except OSError:
        return False
    # A node that requires access keys hides its name from unauthenticated clients.
    return response.status == 200 and response.json().get("node") in (None, config.node.name)


def _check_data_dirs(config: Config) -> Iterator[CheckResult]:
    """Report what would keep each process of a stopped node from opening its directory."""
    from dynamo.config.cluster_name import with_adopted_name
    from dynamo.config.member_settings import member_config
    from dynamo.errors import DynamoError
    from dynamo.features.multicore.directory_marker import may_hold_only_replica
    from dynamo.kernel.storage.directory.opening import check_directory

    folder = config.node.data_dir
    if exists(folder, if_unknown=False) and not os.access(folder, os.R_OK | os.X_OK):
        return  # `_check_disk` reports this.
    config = with_adopted_name(config)
    # A node starts without a missing entry of `node.disks`, and reports it itself.
    for index in range(1 if config.node.disks else config.node.processes):
        member = member_config(config, index)
        try:
            check_directory(member, has_only_replicas=may_hold_only_replica(member))
        except DynamoError as error:
            yield CheckResult(
                "bad", escape_control_chars(f"{member.node.name} cannot start. {error}")
            )
        except OSError as error:
            message = f"{member.node.data_dir} cannot be checked: {error.strerror}."
            yield CheckResult(
                "warn", escape_control_chars(message), "Run this command as the node's user."
            )


def _check_certificate(config: Config) -> Iterator[CheckResult]:
    """Report advertised addresses that `tls.cert` does not cover."""
    if config.tls.cert is None:
        return
    from cryptography import x509
    from service_identity import CertificateError, VerificationError
    from service_identity import cryptography as identity

    try:
        certificate = x509.load_pem_x509_certificate(config.tls.cert.read_bytes())
    except (OSError, ValueError):
        yield CheckResult("note", "tls.cert cannot be read as PEM, so its names were not checked.")
        return
    for host in sorted(
        {address.host for address in (config.advertise.api, config.advertise.s3) if address}
    ):
        try:
            try:
                identity.verify_certificate_ip_address(certificate, host)
            except ValueError:
                identity.verify_certificate_hostname(certificate, host)
        except (CertificateError, VerificationError, ValueError):
            yield CheckResult(
                "note",
                f"tls.cert does not cover the advertised address {escape_control_chars(host)}.",
                "Give clients a host name from the certificate, and list it in advertise.names.",
            )


def _check_disk(folder: str) -> CheckResult:
    existing_folder = folder
    while not exists(existing_folder, if_unknown=False):
        existing_folder = os.path.dirname(existing_folder)
    usage = shutil.disk_usage(existing_folder)
    message = (
        f"The disk of {escape_control_chars(folder)} has {render_size(usage.free)} free of "
        f"{render_size(usage.total)}."
    )
    if not os.access(existing_folder, os.W_OK | os.X_OK):
        return CheckResult(
            "bad",
            f"{escape_control_chars(existing_folder)} cannot be written by this user.",
            "Change its owner.",
        )
    if usage.free < FREE_FRACTION_MIN * usage.total:
        return CheckResult("warn", message, "Free up space, or add a disk.")
    return CheckResult("ok", message)


def _check_seeds(config: Config) -> Iterator[CheckResult]:
    """Check if other nodes can be reached from here."""
    local_addresses = {str(config.listen.cluster), str(config.advertise.cluster)}
    seeds = [seed for seed in config.cluster.seeds if str(seed) not in local_addresses]
    unreachable_seeds = []
    unresolved_seeds = []
    for seed in seeds:
        try:
            socket.create_connection((seed.host, seed.port), CONNECT_S).close()
        except (socket.gaierror, UnicodeError):
            unresolved_seeds.append(str(seed))
        except OSError:
            unreachable_seeds.append(str(seed))
    if is_connected := len(unreachable_seeds) + len(unresolved_seeds) < len(seeds):
        yield CheckResult("ok", "Other nodes can be reached.")
    if unresolved_seeds:
        yield CheckResult(
            "note" if is_connected else "warn",
            f"DNS has no address for {render_names(unresolved_seeds)} of cluster.seeds.",
            "Check the spelling, and this machine's DNS or /etc/hosts. The name of a container "
            "resolves only while it runs.",
        )
    if unreachable_seeds:
        yield CheckResult(
            "note" if is_connected else "warn",
            f"{render_names(unreachable_seeds)} of cluster.seeds cannot be reached.",
            "If such a node has moved or is gone, put other members into cluster.seeds. Otherwise "
            "check that it is running, and that firewalls allow TCP and UDP.",
        )
