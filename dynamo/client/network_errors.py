"""Why a request got no response, and what the user can do about it."""

from collections.abc import Mapping
from http.client import BadStatusLine
from socket import gaierror
from ssl import SSLCertVerificationError, SSLEOFError, SSLError, SSLZeroReturnError
from typing import NamedTuple

from .failure import Failure
from .node_list import display_url

VALIDITY_ERRORS = (9, 10)
HOST_NAME_ERRORS = (62, 64)
"""OpenSSL verification codes for an invalid validity period and for a host name mismatch."""


class ErrorAdvice(NamedTuple):
    """The remedies in error messages, which differ between the command line and a program."""

    other_node: str
    first_node: str
    log_in: str
    use_tls: str
    trust: str


COMMAND_ADVICE = ErrorAdvice(
    other_node="specify another one with --node.",
    first_node=" If this machine has no node yet, `dynamo init` creates one.",
    log_in="Log in with `dynamo login`.",
    use_tls="Use --node https://{node}.",
    trust="run `dynamo login {node} --ca FILE`",
)
MEMBER_ADVICE = COMMAND_ADVICE._replace(
    other_node="run this command on a machine that reaches it without a load balancer.",
    first_node="",
)
"""For a request that only one member can serve."""


class Unreachable(Failure):
    """No node responded. `summary` is the message without the advice."""

    def __init__(self, summary: str, advice: str) -> None:
        super().__init__(f"{summary} {advice}", code="unreachable", ends_all=True)
        self.summary = summary


class NetworkError(OSError):
    """A failed attempt. `is_sent` is False only if the server cannot have received the request."""

    def __init__(self, cause: BaseException, *, is_sent: bool) -> None:
        super().__init__(_describe_cause(cause))
        self.cause = cause
        self.is_sent = is_sent
        # A node that exits during a handshake or response also causes a TLS error.
        has_ended = is_sent or isinstance(cause, SSLEOFError | SSLZeroReturnError)
        self.is_untrusted = isinstance(cause, SSLError) and not has_ended
        self.is_refused = isinstance(cause, ConnectionRefusedError)
        self.is_closed = is_sent and isinstance(cause, ConnectionError | SSLError)
        self.is_timeout = isinstance(cause, TimeoutError)
        self.is_wrong_address = type(cause) in (gaierror, BadStatusLine)


def explain_outage(
    errors: Mapping[str, NetworkError], advice: ErrorAdvice, is_first_use: bool
) -> Failure:
    """Combine the last error of each address. On first use, there may be no local node yet."""
    nodes_by_error: dict[str, list[str]] = {}
    tls_message = ""
    action = "Start it" if len(errors) == 1 else "Start one of them"
    for node, error in errors.items():
        if error.is_untrusted:
            tls_message = tls_message or _explain_handshake(display_url(node), error.cause, advice)
        else:
            nodes_by_error.setdefault(str(error), []).append(display_url(node))
        if error.is_wrong_address:
            action = "Check the address"
    if not nodes_by_error:
        return Failure(tls_message, ends_all=True)
    addresses = " or ".join(
        f"{', '.join(sorted(nodes))} ({reason})" for reason, nodes in nodes_by_error.items()
    )
    remedy = f"{action}, or {advice.other_node}{advice.first_node if is_first_use else ''}"
    return Unreachable(f"No node responds at {addresses}.", f"{remedy} {tls_message}".rstrip())


def _explain_handshake(address: str, error: BaseException, advice: ErrorAdvice) -> str:
    if not isinstance(error, SSLCertVerificationError):
        http_url = address.replace("https://", "http://")
        return f"{address} does not use TLS. A node without a certificate is at {http_url}."
    if error.verify_code in HOST_NAME_ERRORS:
        return (
            f"The certificate of {address} is for another host name. Use the address in the "
            "node's advertise.api, or add this name to its advertise.names."
        )
    if error.verify_code in VALIDITY_ERRORS:
        return (
            f"The certificate of {address} has expired or is not valid yet. Check the clocks of "
            "both machines. If they are right, renew the certificate."
        )
    return (
        f"The certificate of {address} is not trusted. If the node generated it, "
        f"{advice.trust.format(node=address)} with the file secrets/ca.pem from its "
        f"data directory. OpenSSL reports {error.reason}."
    )


def _describe_cause(error: BaseException) -> str:
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, gaierror):
        return "the host name does not resolve"
    if type(error) is BadStatusLine:
        return "the server does not speak plain HTTP"
    if not isinstance(error, OSError) or isinstance(error, BadStatusLine | SSLError):
        return "the connection was closed"
    message = error.strerror or str(error)
    return message[:1].lower() + message[1:]
