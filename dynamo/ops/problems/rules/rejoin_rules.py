"""Problem rules for a node that runs, but counts as down: a credential or its address is wrong."""

from collections.abc import Iterable, Iterator

from dynamo.api.problems import Remedy
from dynamo.ops.problems.rules.certificate_rules import list_expired, renewal_remedy
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, Problem
from dynamo.text.phrases import format_names

_CHECK_TLS = Remedy("If the secrets are equal, compare cluster.tls and cluster.name.")


def find_isolation_problem(snapshot: HealthSnapshot, *, stops: bool) -> Problem | None:
    """Return the fault of this node that makes all others seem down, or None."""
    name = snapshot.name
    impact = f"{name} cannot rejoin, and cannot tell the state of the other nodes."
    stop_remedy = Remedy(f"If {name} was replaced or removed meanwhile, stop this node instead.")
    if snapshot.locked_out_by and (expired := list_expired(snapshot, *snapshot.locked_out_by)):
        message = _describe_expiry(name, snapshot.locked_out_by, expired)
        renewal = (renewal_remedy(expired),)
        return Problem("certificate_differs", "bad", name, message, impact, renewal, stops)
    if snapshot.locked_out_by and is_certificate_at_fault(snapshot, *snapshot.locked_out_by):
        message = (
            f"{name} cannot connect to {format_names(snapshot.locked_out_by)}, because a "
            "certificate is not trusted. It has probably missed a renewal or a change of the CA."
        )
        remedies: tuple[Remedy, ...] = (_certificate_remedy(name), stop_remedy)
        return Problem("certificate_differs", "bad", name, message, impact, remedies, stops)
    if snapshot.locked_out_by:
        message = (
            f"{name} has another cluster secret than {format_names(snapshot.locked_out_by)}. It "
            "has missed a rotation, or was given a new secret."
        )
        remedies = (
            _install_secret_remedy(name, snapshot.locked_out_by[0]),
            stop_remedy,
            _CHECK_TLS,
        )
        return Problem("secret_differs", "bad", name, message, impact, remedies, stops)
    if snapshot.has_lost_address:
        message = (
            f"{name} advertises {snapshot.address}, which is not an address of its machine, and no "
            "other node reaches it there."
        )
        remedies = (
            Remedy(
                f"Put the machine's present address into the section `advertise` of {name}, and "
                "restart it. If other nodes have moved too, correct theirs, and cluster.seeds."
            ),
            Remedy(
                "If that address is forwarded to this machine, check the forwarding, and that "
                "another node is up."
            ),
        )
        return Problem("address_lost", "bad", name, message, impact, remedies, stops)
    return None


def rejecting_peer_problem(snapshot: HealthSnapshot, name: str) -> Problem:
    """Return the problem of another node that is running with the wrong secret or certificate."""
    if expired := list_expired(snapshot, name):
        message = _describe_expiry(snapshot.name, [name], expired)
        impact = f"{name} is running, but counts as down meanwhile."
        renewal = (renewal_remedy(expired),)
        return Problem("certificate_differs", "warn", name, message, impact, renewal)
    if is_certificate_at_fault(snapshot, name):
        message = f"{name} is running, but its certificate is not trusted."
        impact = f"It may be from a former CA. {name} counts as down meanwhile."
        remedies = (_certificate_remedy(name),)
        return Problem("certificate_differs", "warn", name, message, impact, remedies)
    peers = "the other nodes" if snapshot.alive > 1 else snapshot.name
    message = f"{name} is running, but has another cluster secret than {peers}."
    impact = f"{name} counts as down until the secrets are equal."
    return Problem(
        "secret_differs", "warn", name, message, impact, (secret_remedy(snapshot, name), _CHECK_TLS)
    )


def rejecting_seed_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield the problem of a node that serves alone, because its seeds do not accept it."""
    if not (seeds := snapshot.rejecting_seeds):
        return
    name = snapshot.name
    impact = f"{name} serves as a cluster by itself, and shares no files with its seeds."
    drop_remedy = Remedy("If they are meant to stay apart, correct cluster.seeds.")
    if expired := list_expired(snapshot, *seeds):
        message = _describe_expiry(name, seeds, expired)
        renewal = (renewal_remedy(expired), drop_remedy)
        yield Problem("certificate_differs", "warn", name, message, impact, renewal)
        return
    if is_certificate_at_fault(snapshot, *seeds):
        message = f"A certificate of {name} or of its seed {format_names(seeds)} is not trusted."
        remedies: tuple[Remedy, ...] = (_certificate_remedy(name), drop_remedy)
        yield Problem("certificate_differs", "warn", name, message, impact, remedies)
        return
    message = f"{name} has another cluster secret than its seed {format_names(seeds)}."
    join_remedy = Remedy(
        "On the node that is to join, set cluster.secret to a list of the cluster's secret and "
        "then its own, and restart it. Keep its own, which opens its keys and encrypted files. "
        "A generated secret is in secrets/cluster in the data directory."
    )
    remedies = (join_remedy, drop_remedy, _CHECK_TLS)
    yield Problem("secret_differs", "warn", name, message, impact, remedies)


def secret_remedy(snapshot: HealthSnapshot, name: str) -> Remedy:
    if expired := list_expired(snapshot, name):
        return renewal_remedy(expired)
    if is_certificate_at_fault(snapshot, name):
        return _certificate_remedy(name)
    if snapshot.alive > 1:
        return _install_secret_remedy(name, "another node")
    return _install_secret_remedy("the node with the wrong secret", "a node with the right one")


def is_certificate_at_fault(snapshot: HealthSnapshot, *names: str) -> bool:
    """Return True if the operator's certificates, not the secret, keep these nodes away."""
    return snapshot.has_own_ca and set(names).isdisjoint(snapshot.unproven)


def _describe_expiry(name: str, peers: Iterable[str], expired: Iterable[str]) -> str:
    return (
        f"{name} cannot connect to {format_names(peers)}, because the certificate of "
        f"{format_names(expired)} has expired."
    )


def _certificate_remedy(name: str) -> Remedy:
    return Remedy(
        f"Give {name} the same CAs in cluster.tls.ca as the other nodes, and a valid certificate "
        "from one of them in cluster.tls.cert and cluster.tls.key. Changed files need no restart."
    )


def _install_secret_remedy(name: str, source: str) -> Remedy:
    return Remedy(
        f"Copy secrets/cluster from the data directory of {source} to that of {name}, and restart "
        "it. If the configuration sets the secret, copy that value instead. After a rotation, "
        "spread the newer secret. If one was generated again by mistake, restore the earlier one."
    )
