"""HTTP requests to one peer: they are signed or encrypted, limited in time, and sent with treq.

Every request ends. Without an answer it raises a `PeerFault`, and failure detection hears of it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import treq
from hyperlink import EncodedURL
from OpenSSL import SSL
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectError, ConnectingCancelledError
from twisted.web.http_headers import Headers
from twisted.web.iweb import IResponse

from dynamo.errors import PeerBroke, PeerFault, PeerUnreachable
from dynamo.kernel.interfaces import LocalMember
from dynamo.kernel.peers.peer_agent import WholeBody
from dynamo.kernel.peers.treq_client import NO_COOKIES, PeerClient, peer_url, secured_address
from dynamo.kernel.quorum.timeout_queue import TimeoutQueue
from dynamo.kernel.wire.member_certificates import certified_name
from dynamo.kernel.wire.request_signing import ANNOUNCED, ANNOUNCED_FROM, HEADER, TIME

OTHER_SECRET = "has another cluster.secret, cluster.tls or cluster.name"

SILENT_S = 1.0
"""If a request is cancelled after this many seconds of silence, that counts against the peer."""

Body = bytes | WholeBody


class PeerLink:
    """The way to the member `name`, which listens at `address` ("host:port").

    `me` hears the outcome of each request, for failure detection.
    """

    def __init__(self, client: PeerClient, me: LocalMember, name: str, address: str) -> None:
        self._client, self._me, self.name, self.address = client, me, name, address
        self._secured_address = secured_address(address, certified_name(name) if name else "")
        self._clock = client.reactor
        self._ahead_s = 0.0
        """Seconds by which the peer's clock is ahead of this node's."""
        self._timeouts: TimeoutQueue | None = None
        """One timer for all requests with the usual limit. Most members never need it."""

    @property
    def signs(self) -> bool:
        """True if requests are signed, because the cluster has a secret and this way has no TLS."""
        client = self._client
        return client.signer.signs and not (client.has_tls and self._me.speaks_tls(self.name))

    async def ask(
        self, method: str, path: str, body: Body = b"", timeout: float | None = None
    ) -> tuple[int, bytes]:
        """Send one request, and return the status and the body of the answer.

        A signature contains the time and expires soon. If the peer refuses it, it tells its own
        time, and the request is signed again with that. So a wrong clock costs one more request.
        """
        timeout = self._client.timeout if timeout is None else timeout
        for is_repeated in (False, True):
            where, headers = self.address, None
            if self._client.has_tls and self._me.speaks_tls(self.name):
                where = self._secured_address
            elif self._client.signer.signs:
                headers = self._sign(method.encode(), path.encode(), body)
            began, timer = self._clock.seconds(), None
            try:
                asked = self._send(method, peer_url(where, path), headers, body)
                timer = self._start_timer(timeout, asked.cancel)
                response = await asked
                data = await treq.content(response)
            except Exception as error:
                if timer is not None and not timer.active():
                    self._me.report_request(self.name, False)
                    raise PeerUnreachable(self.name, f"said nothing for {timeout:g} s") from error
                if timer is not None:
                    timer.cancel()
                raise self._report_fault(error, self._clock.seconds() - began) from error
            timer.cancel()
            self._me.report_request(self.name, True)
            if response.code != 401:
                return response.code, data
            if is_repeated or (told := _time_of(response)) is None:
                break
            self._ahead_s = told - self._client.wall_clock()
        raise PeerBroke(self.name or self.address, OTHER_SECRET)

    def give_up(self) -> None:
        """Let the requests with the usual limit time out now."""
        if self._timeouts is not None:
            self._timeouts.expire()

    def _send(
        self, method: str, url: EncodedURL, headers: Headers | None, body: Body
    ) -> Deferred[Any]:
        """Begin a request. Its answer is read once, so treq need not keep a copy."""
        return self._client.http.request(
            method,
            url,
            headers=headers,
            data=body,
            cookies=NO_COOKIES,
            allow_redirects=False,
            unbuffered=True,
            reactor=self._clock,
        )

    def _sign(self, method: bytes, path: bytes, given: Body) -> Headers:
        """Return the headers that prove a request to be a member's."""
        body = given if isinstance(given, bytes) else b"".join(given.pieces)
        now = self._client.wall_clock() + self._ahead_s
        headers = Headers({HEADER: [self._client.signer.sign(now, method, path, body)]})
        if len(body) > ANNOUNCED_FROM:
            headers.addRawHeader(
                ANNOUNCED, self._client.signer.announce(now, method, path, len(body))
            )
        return headers

    def _start_timer(self, seconds: float, late: Callable[[], None]) -> Any:
        """Call `late` after so many seconds. Return a timer with `active()` and `cancel()`."""
        if seconds != self._client.timeout:
            return self._clock.callLater(seconds, late)
        if self._timeouts is None:
            self._timeouts = TimeoutQueue(self._clock, seconds)
        return self._timeouts.start_timeout(late)

    def _report_fault(self, error: Exception, waited_s: float) -> PeerFault:
        """Tell failure detection of an error that counts against the peer. Return it as a fault."""
        if isinstance(error, PeerBroke):
            return error
        if isinstance(error, CancelledError):
            # A read is often cancelled because other replicas were faster. That is no fault.
            if waited_s >= SILENT_S:
                self._me.report_request(self.name, False)
            return PeerUnreachable(self.name, "did not answer before the request was cancelled")
        self._me.report_request(self.name, False)
        if isinstance(error, ConnectError | ConnectingCancelledError):
            return PeerUnreachable(self.name, "refused the connection", sent=False)
        if isinstance(error, SSL.Error):
            # One of the two does not know the other's secret, or this is another node.
            return PeerBroke(self.name or self.address, OTHER_SECRET)
        return PeerUnreachable(self.name, f"the request failed ({error})")


def _time_of(response: IResponse) -> float | None:
    """Return the time that a peer tells when it refuses a signature, or None if it tells none."""
    try:
        told = float(response.headers.getRawHeaders(TIME, [b""])[0])
    except ValueError:
        return None
    return told if math.isfinite(told) else None
