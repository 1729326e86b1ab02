"""Authenticated HTTP requests to one peer, each with a timeout.

A request without a response raises `PeerFault` and is reported to the failure detector.
"""

import math
from collections.abc import Callable
from typing import Any

import treq
from hyperlink import EncodedURL
from OpenSSL import SSL
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectError, ConnectingCancelledError
from twisted.internet.interfaces import IReactorTime
from twisted.web.http_headers import Headers
from twisted.web.iweb import IResponse

from dynamo.errors import PeerFault, PeerProtocolError, PeerUnreachable
from dynamo.kernel.interfaces import LocalMember
from dynamo.kernel.peers.authenticator import SecretNotProven
from dynamo.kernel.peers.member_tls import PeerCertificateExpired
from dynamo.kernel.peers.peer_agent import InMemoryBody
from dynamo.kernel.peers.treq_client import NO_COOKIES, PeerClient, peer_url, secured_address
from dynamo.kernel.quorum.latency import PeerLatency
from dynamo.kernel.quorum.timeout_queue import Timeout, TimeoutQueue
from dynamo.kernel.wire.member_certificates import member_common_name
from dynamo.kernel.wire.request_signing import ANNOUNCED, ANNOUNCED_FROM, HEADER, TIME

SECRET_MISMATCH = "has another cluster.secret, cluster.tls or cluster.name"
SECRET_NOT_PROVEN = "has another cluster.secret, or sends no proof of it"
PEER_EXPIRED = "has an expired certificate or CA in cluster.tls"
LOCALLY_EXPIRED = "rejects this node, whose certificate or CA in cluster.tls has expired"

UNRESPONSIVE_S = 1.0
"""A request that is cancelled after waiting this many seconds counts as a peer failure, unless
the whole cluster is that slow."""

Body = bytes | InMemoryBody


class _ExtensibleTimeout:
    """Calls `on_timeout` after `seconds`, or after `grace_period_s()` if that is longer by then."""

    def __init__(
        self,
        clock: IReactorTime,
        seconds: float,
        grace_period_s: Callable[[], float],
        on_timeout: Callable[[], None],
    ) -> None:
        started_at = clock.seconds()

        def expire_unless_busy() -> None:
            remaining_s = started_at + grace_period_s() - clock.seconds()
            if remaining_s > 0:
                self._timer = clock.callLater(remaining_s, on_timeout)
            else:
                on_timeout()

        self._timer = clock.callLater(seconds, expire_unless_busy)

    def active(self) -> bool:
        return self._timer.active()

    def cancel(self) -> None:
        if self._timer.active():
            self._timer.cancel()


class PeerLink:
    """Sends HTTP requests to member `name` at "host:port", and reports their outcomes."""

    def __init__(
        self, client: PeerClient, local_member: LocalMember, name: str, address: str
    ) -> None:
        self._client = client
        self._local_member = local_member
        self.name = name
        self.address = address
        self._secured_address = secured_address(address, member_common_name(name) if name else "")
        self._clock = client.reactor
        self.latency = PeerLatency()
        self._clock_skew_s = 0.0
        """Seconds by which the peer's clock is ahead of this node's."""
        self._timeouts: TimeoutQueue | None = None
        """Shared timer for requests with the default timeout, created on first use."""

    @property
    def needs_signature(self) -> bool:
        """True if requests must be signed: the cluster has a secret, but this link has no TLS."""
        client = self._client
        return client.signer.signs and not (
            client.has_tls and self._local_member.speaks_tls(self.name)
        )

    async def request(
        self,
        method: str,
        path: str,
        body: Body = b"",
        timeout: float | None = None,
        *,
        cost: float = math.inf,
    ) -> tuple[int, bytes]:
        """Send a request, and return the response's status and body.

        If the peer rejects the signature, retry once with the peer's time, to tolerate clock skew.
        A request without a `cost` (`PeerLatency`) only gives an upper bound on the round trip.
        """
        timeout = self._client.timeout if timeout is None else timeout
        for is_repeated in (False, True):
            address = self.address
            headers = None
            if self._client.has_tls and self._local_member.speaks_tls(self.name):
                address = self._secured_address
            elif self._client.signer.signs:
                headers = self._sign(method.encode(), path.encode(), body)
            started_at = self._clock.seconds()
            timer = None
            request = (started_at, cost)
            self.latency.pending.append(request)
            try:
                deferred = self._send(method, peer_url(address, path), headers, body)
                timer = self._start_timer(timeout, deferred.cancel)
                response = await deferred
                data = await treq.content(response)
            except Exception as error:
                self.latency.add_wait(request, self._clock.seconds())
                if timer is not None and not timer.active():
                    self._local_member.report_request(self.name, False, self.address)
                    raise PeerUnreachable(
                        self.name, f"did not respond within {timeout:g} s"
                    ) from error
                if timer is not None:
                    timer.cancel()
                raise self._report_fault(error, self._clock.seconds() - started_at) from error
            finally:
                self.latency.pending.remove(request)
            timer.cancel()
            self.latency.add_response(request, self._clock.seconds())
            self._local_member.report_request(self.name, True, self.address)
            if response.code != 401:
                return response.code, data
            if is_repeated or (peer_time := _read_peer_time(response)) is None:
                break
            self._clock_skew_s = peer_time - self._client.wall_clock()
        raise PeerProtocolError(self.name or self.address, SECRET_MISMATCH)

    def give_up(self) -> None:
        """Expire all in-flight requests that use the default timeout."""
        if self._timeouts is not None:
            self._timeouts.expire()

    def _send(
        self, method: str, url: EncodedURL, headers: Headers | None, body: Body
    ) -> Deferred[Any]:
        """Start a treq request. The response is read only once, so treq need not buffer it."""
        return self._client.http.request(
            method,
            url,
            headers=headers,
            data=body,
            cookies=NO_COOKIES,
            allow_redirects=False,
            unbuffered=True,
            reactor=self._clock,  # type: ignore[arg-type]
        )

    def _sign(self, method: bytes, path: bytes, request_body: Body) -> Headers:
        """Return the signature headers for a request."""
        body = request_body if isinstance(request_body, bytes) else b"".join(request_body.pieces)
        now = self._client.wall_clock() + self._clock_skew_s
        headers = Headers({HEADER: [self._client.signer.sign(now, method, path, body)]})
        if len(body) > ANNOUNCED_FROM:
            headers.addRawHeader(
                ANNOUNCED, self._client.signer.sign_length(now, method, path, len(body))
            )
        return headers

    def _start_timer(
        self, seconds: float, on_timeout: Callable[[], None]
    ) -> Timeout | _ExtensibleTimeout:
        """Call `on_timeout` after `seconds`. Load extends all timeouts except the default one."""
        if seconds != self._client.timeout:
            return _ExtensibleTimeout(
                self._clock, seconds, self._local_member.silence_grace_s, on_timeout
            )
        if self._timeouts is None:
            self._timeouts = TimeoutQueue(self._clock, seconds)
        return self._timeouts.start_timeout(on_timeout)

    def _report_fault(self, error: Exception, waited_s: float) -> PeerFault:
        """Convert an error to a `PeerFault`, and report it to the failure detector if relevant."""
        if isinstance(error, PeerProtocolError):
            return error
        if isinstance(error, CancelledError):
            # Reads are routinely cancelled when other replicas respond first.
            if waited_s >= UNRESPONSIVE_S and waited_s >= self._local_member.silence_grace_s():
                self._local_member.report_request(self.name, False, self.address)
            return PeerUnreachable(self.name, "did not answer before the request was cancelled")
        self._local_member.report_request(self.name, False, self.address)
        if isinstance(error, ConnectError | ConnectingCancelledError):
            return PeerUnreachable(self.name, "refused the connection", sent=False)
        if isinstance(error, SecretNotProven):
            return PeerProtocolError(self.name or self.address, SECRET_NOT_PROVEN)
        if isinstance(error, PeerCertificateExpired):
            return PeerProtocolError(self.name or self.address, PEER_EXPIRED)
        if isinstance(error, SSL.Error) and "alert certificate expired" in str(error):
            return PeerProtocolError(self.name or self.address, LOCALLY_EXPIRED)
        if isinstance(error, SSL.Error):
            # The secrets differ, or another node now has this address.
            return PeerProtocolError(self.name or self.address, SECRET_MISMATCH)
        return PeerUnreachable(self.name, f"the request failed ({error})")


def _read_peer_time(response: IResponse) -> float | None:
    """Return the peer's wall-clock time from a 401 response, or None if missing or invalid."""
    try:
        peer_time = float(response.headers.getRawHeaders(TIME, [b""])[0])
    except ValueError:
        return None
    return peer_time if math.isfinite(peer_time) else None
