"""Checks of the machine on which the command runs, for `dynamo doctor`."""

import json
import os
import shutil
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, suppress
from http.client import HTTPException, HTTPSConnection
from typing import NamedTuple

from msgspec import UNSET
lazy from cryptography import x509
lazy from service_identity import CertificateError, VerificationError
lazy from service_identity import cryptography as identity

from dynamo import api
from dynamo.cli.support.session import Session
from dynamo.common.paths import exists
from dynamo.runtime.systemd_service import add_service_variables
from dynamo.text.phrases import escape_control_chars, render_duration, render_names, render_size
lazy from dynamo.cli.unseen_secrets import load_with_placeholders
lazy from dynamo.config import Config, ConfigError, load
lazy from dynamo.config.machine_check import check_usable, is_foreign_address
lazy from dynamo.http.certificates import BadCertificate, read_cert_and_key
lazy from dynamo.process.dry_run import DryRun

CLOCK_SKEW_MAX_S = 2.0
"""The smallest clock skew that is reported. The Date header has one-second resolution."""

FREE_FRACTION_MIN = 0.05
"""The fraction of a disk that should be free."""

CONNECT_S = 1.0
HANDSHAKE_S = 5.0
HEALTH_BYTES_MAX = 4096


class CheckResult(NamedTuple):
    """The result of one check."""

    severity: str
    """`ok`, `note`, `warn` or `bad`."""

    message: str
    advice: str = ""
    """Advice to the user, "" if there is nothing to do."""


class HostReport(NamedTuple):
    """The results of all checks of a configuration file."""

    findings: list[CheckResult]

    node_address: str | None = None
    """The address at which its node responds, if it does."""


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


def check_configuration(session: Session, path: str) -> HostReport:
    """Check a node's configuration file, and the ports, the disk and the seeds that it names."""
    environ = add_service_variables(path, os.environ)
    findings: list[CheckResult] = []
    try:
        config, unseen_keys = load_with_placeholders(path, environ)
        is_running = _is_running(session, config)
        if unseen_keys and not is_running:  # Nothing shows that a service has those secrets.
            config = load(path, host_name=socket.gethostname(), environ=environ)
        findings.append(CheckResult("ok", f"{escape_control_chars(path)} is valid."))
        findings += (CheckResult("warn", escape_control_chars(text)) for text in config.doubts)
        if is_running:
            name = escape_control_chars(config.node.name)
            findings.append(CheckResult("ok", f"{name} is running on {config.listen.api}."))
            findings += map(_describe_unseen_secret, unseen_keys)
        else:
            check_usable(config, path, environ)
            findings.append(CheckResult("ok", "Its ports are free."))
    except ConfigError as error:
        advice = "Correct the file. The node cannot start with it."
        return HostReport([*findings, CheckResult("bad", escape_control_chars(str(error)), advice)])
    findings += _check_start(config, is_running)
    findings += map(_check_disk, _list_storage_folders(config))
    findings += _check_advertised_addresses(config)
    findings += _check_certificate(config, session.timing.wall())
    findings += _check_seeds(config)
    return HostReport(findings, _find_local_address(config) if is_running else None)


def _list_storage_folders(config: Config) -> list[str]:
    """Return the data directory, and its parts that are on other file systems."""
    data_dir = config.node.data_dir
    folders = [data_dir, *filter(None, [config.node.metadata_dir])]
    with suppress(OSError):
        if (data_dir / "chunks").stat().st_dev != data_dir.stat().st_dev:
            folders.append(data_dir / "chunks")
    return list(map(str, folders))


def _describe_unseen_secret(key: str) -> CheckResult:
    return CheckResult(
        "note",
        f"{escape_control_chars(key)} was not checked, because this command cannot see it. The "
        "node may get it from the variables of its service.",
        "Before a restart, check that the service still sets it, or run this command with the "
        "same variables. The node does not start without it.",
    )


def _find_local_address(config: Config) -> str:
    """Return the address at which a client on this machine reaches the node."""
    address = config.listen.api
    if address.is_wildcard:
        address = address._replace(host="::1" if ":" in address.host else "127.0.0.1")
    return str(address)


def _check_advertised_addresses(config: Config) -> Iterator[CheckResult]:
    """Report advertised addresses that lead to this node only if they are forwarded."""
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
    with suppress(OSError):
        response = session.client_of(str(config.listen.api), CONNECT_S).call_once(
            api.cluster.check_health()
        )
        if response.status == 200:
            # A node that requires access keys hides its name from unauthenticated clients.
            return response.value.node in (UNSET, config.node.name)
    return bool(config.tls.cert or config.is_exposed) and _is_running_with_any_certificate(config)


def _is_running_with_any_certificate(config: Config) -> bool:
    """Ask the node's own port, without credentials. Its certificate may be what is wrong."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    host, port = config.listen.api
    connection = HTTPSConnection(host, port, timeout=HANDSHAKE_S, context=context)
    with suppress(OSError, HTTPException, ValueError, AttributeError), closing(connection):
        connection.request("GET", api.cluster.check_health.path)
        body = connection.getresponse().read(HEALTH_BYTES_MAX)
        health = json.loads(body)
        return bool(health.get("status") == "up" and health.get("node") in (None, config.node.name))
    return False


def _check_start(config: Config, is_running: bool) -> Iterator[CheckResult]:
    """Report what a start of the node would refuse, or warn of."""
    dry_run = DryRun(config, socket.gethostname(), is_running)
    dry_run.run()
    verdict = f"{config.node.name} cannot start{' again' if is_running else ''}."
    for reason in dry_run.refusals:
        yield CheckResult("bad", escape_control_chars(f"{verdict} {reason}"))
    yield from (CheckResult("warn", escape_control_chars(text)) for text in dry_run.warnings)
    yield from (CheckResult("note", escape_control_chars(text)) for text in dry_run.notes)
    with suppress(OSError):
        if (owner := config.node.data_dir.stat().st_uid) != os.geteuid():
            yield CheckResult(
                "note",
                f"Permissions were checked for this user, but the data belongs to user {owner}.",
                "Run this command as the node's user.",
            )


def _check_certificate(config: Config, now: float) -> Iterator[CheckResult]:
    """Report what clients would reject in `tls.cert`, although the node starts with it."""
    if config.tls.cert is None or config.tls.key is None:
        return
    try:
        chain = read_cert_and_key("tls", config.tls.cert, config.tls.key).certificate
    except BadCertificate:
        return  # `_check_start` reports this.
    certificate = x509.load_pem_x509_certificates(chain)[0]
    has_expired = now > certificate.not_valid_after_utc.timestamp()
    if has_expired or now < certificate.not_valid_before_utc.timestamp():
        yield CheckResult(
            "bad",
            f"The certificate in tls.cert {'has expired' if has_expired else 'is not yet valid'}, "
            "so clients cannot connect.",
            "Put a valid one into tls.cert and tls.key, or correct the clock. Changed files need "
            "no restart.",
        )
    for host in sorted(
        {address.host for address in (config.advertise.api, config.advertise.s3) if address}
    ):
        try:
            try:
                identity.verify_certificate_ip_address(certificate, host)
            except ValueError:
                identity.verify_certificate_hostname(certificate, host)
        except CertificateError, VerificationError, ValueError:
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
        except socket.gaierror, UnicodeError:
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
