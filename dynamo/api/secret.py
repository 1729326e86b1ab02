"""The rotation of the cluster secret."""

from typing import Annotated

import msgspec
from msgspec import Meta

from .route import Body, route


class SecretRotationJson(Body):
    without: Annotated[list[str], Meta(max_length=100)] = msgspec.field(default_factory=list)
    """Down nodes to exclude. They can rejoin only after you install the new secret on them."""


class SecretStateJson(msgspec.Struct):
    """The state of the latest rotation of the cluster secret."""

    step: int
    """0: never rotated. 1: nodes receive the new secret. 2: they use it. 3: they reject the old."""

    waits_for: dict[str, str]
    """The nodes that have not confirmed the current step, each with a reason or ""."""

    without: tuple[str, ...]

    configured: list[str]
    """The nodes whose configuration contains a secret. A rotation does not update it there."""

    next_ca: str | None
    """The CA certificate (PEM) derived from the current secret. Set while nodes still present
    certificates from an earlier CA to clients."""

    is_withheld: bool = False
    """True if the new secret is withheld from the nodes in `without`."""

    evicted: list[str] = []
    """Further nodes that are evicted and down. They may have missed the rotation."""

    has_own_ca: bool = False
    """True if `cluster.tls.cert` is set."""

    requires_proof: bool = False
    """True if a node needs the secret as well as its certificate. With `has_own_ca`, the nodes in
    `without` are locked out only if this is true."""

    older: list[str] = []
    """Always empty, because every node can require that proof."""


class ClusterAuthorityJson(msgspec.Struct):
    ca: str
    """The CA certificates (PEM) of secrets/ca.pem, or "" if this node generates no certificate."""


@route("GET", "/v1/secret")
def get_secret_change() -> SecretStateJson:
    """Get the state of the latest rotation of the cluster secret."""


@route("POST", "/v1/secret/rotate")
def rotate_secret(body: SecretRotationJson) -> SecretStateJson:
    """Start rotating the cluster secret in the background, unless a rotation is running."""


@route("GET", "/v1/secret/ca")
def get_ca() -> ClusterAuthorityJson:
    """Get the CA with which a client of a load balancer can verify the nodes behind it."""


@route("DELETE", "/v1/secret/ca")
def drop_former_ca() -> SecretStateJson:
    """Retire the CA of an earlier secret. Clients must already trust `next_ca`."""
