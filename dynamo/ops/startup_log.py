"""The log lines that a node writes when it has started."""

import os
from collections.abc import Iterator
from contextlib import suppress

from dynamo.config import Config
from dynamo.config.first_start import Preparation
from dynamo.config.secret_files import world_readable_secrets
from dynamo.config.secret_strength import is_weak
from dynamo.config.suggested_commands import node_url
from dynamo.log import make_logger

log = make_logger()


def warn_of_suspicious_values(config: Config) -> None:
    """Log suspicious settings. This runs first, because they may make startup fail."""
    for warning in config.doubts if config.node.process == 0 else ():
        log.warn("{doubt}", doubt=warning)


def log_startup(config: Config, *, requires_keys: bool) -> None:
    """Log the node's addresses and security warnings."""
    listen = config.listen
    log.info(
        "{node} serves clients on {api} and other nodes on {cluster}. Its data is in {where}",
        node=config.node.name,
        api=listen.api,
        cluster=listen.cluster,
        where=config.node.data_dir,
    )
    if config.access is None and not config.is_exposed:
        log.info(
            "Clients need an access key, because `access` is not set. To serve the clients on this "
            "machine without one, set `access: local`."
        )
    for warning in security_warnings(config, requires_keys=requires_keys):
        log.warn("{warning}", warning=warning)
    _warn_of_other_owner(config)


def _warn_of_other_owner(config: Config) -> None:
    with suppress(OSError):
        owner = (config.node.data_dir / "store").stat().st_uid
        if os.geteuid() == 0 and owner != 0:
            log.warn(
                "This node runs as root, but its store belongs to user {owner}, who cannot read "
                "the files that it writes now. Before that user runs it again, run: "
                "chown -R {owner} {where}",
                owner=owner,
                where=config.node.data_dir,
            )


def log_endpoints(preparation: Preparation) -> None:
    """Log the URLs of the web console and of S3."""
    api_url = node_url(preparation)
    s3_address = preparation.config.advertise.s3
    s3_state = "is off, because listen.s3 is not set"
    if s3_address is not None:
        s3_state = f"is at {api_url.partition(':')[0]}://{s3_address}"
    log.info("The web console is at {url}/ and S3 {s3}", url=api_url, s3=s3_state)


def security_warnings(config: Config, *, requires_keys: bool) -> Iterator[str]:
    """Yield a warning, with its fix, for each insecure setting."""
    listen = config.listen
    secrets = config.cluster.secrets
    if not listen.cluster.is_loopback:
        if not secrets:
            yield (
                f"`cluster.secret` is not set, so any machine that reaches {listen.cluster} can "
                "read and change all data. `dynamo expand` gives the cluster a secret. "
                "docs/guides/security.md explains how to do it without downtime."
            )
        elif any(is_weak(secret) for secret in secrets):
            yield (
                "`cluster.secret` is so short that an attacker could guess it. Replace it by a "
                "long random one. docs/guides/security.md explains how to do it without downtime."
            )
    if config.is_exposed and not requires_keys:
        addresses = " and ".join(
            str(port)
            for port in (listen.api, listen.s3, listen.admin)
            if port and not port.is_loopback
        )
        yield (
            f"`access` is open, so anybody who reaches {addresses} can read, change and delete all "
            "files. With `access: keys` clients need an access key."
        )
    elif config.is_exposed and not config.tls.required:
        yield (
            "`tls.required` is false, so an eavesdropper on the network can read the files and "
            "secrets of clients that use http://."
        )
    for path in world_readable_secrets(config):
        yield f"Every user of this machine can read the secret in {path}. Run: chmod 600 {path}"
