"""Problem rules for certificates that expire, or whose files cannot be loaded."""

from collections.abc import Iterable, Iterator

from dynamo.api.problems import Remedy
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, Problem
from dynamo.text.phrases import format_count, format_names

EXPIRY_WARNING_S = 14 * 86400.0
"""How long before a certificate's expiry the warning starts."""


def certificate_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield the problems of this node's own certificates."""
    name = snapshot.name
    for use, remaining_s in snapshot.certificates_end_s.items():
        if remaining_s >= EXPIRY_WARNING_S:
            continue
        subject = f"The certificate of {name} for {use}"
        code = "certificate_ends"
        remedy = Remedy("Put a new certificate into the files tls.cert and tls.key.")
        impact = "clients cannot connect to this node."
        if use != "clients":
            code = "member_certificate_ends"
            remedy = renewal_remedy([name])
            impact = "other nodes cannot connect to this node, and it cannot start again."
        if remaining_s < 0:
            message = f"{subject} has expired."
            yield Problem(code, "bad", name, message, impact.capitalize(), (remedy,))
        else:
            days = int(remaining_s // 86400)
            time_left = f"in {format_count(days, 'day')}" if days else "within a day"
            message = f"{subject} expires {time_left}."
            yield Problem(code, "warn", name, message, f"Once it has expired, {impact}", (remedy,))
    if errors := " ".join(filter(None, snapshot.reload_errors.values())):
        yield Problem(
            "certificate_reload_fails",
            "warn",
            name,
            f"{name} has failed to reload a certificate. {errors}",
            f"{name} still uses the previous certificate, but cannot start with these files.",
            (Remedy("Correct the files. The node loads them without a restart."),),
        )


def list_expired(snapshot: HealthSnapshot, *names: str) -> list[str]:
    """Return those of this node and `names` whose certificate for other nodes has expired."""
    expired = set(snapshot.expired)
    if snapshot.certificates_end_s.get("other nodes", 0) < 0:
        expired.add(snapshot.name)
    return sorted(expired.intersection((snapshot.name, *names)))


def renewal_remedy(names: Iterable[str]) -> Remedy:
    return Remedy(
        f"Put a new certificate into the files cluster.tls.cert and cluster.tls.key of "
        f"{format_names(names)}. If it is the CA that expires, first add a new one to "
        "cluster.tls.ca on all nodes. Changed files need no restart."
    )
