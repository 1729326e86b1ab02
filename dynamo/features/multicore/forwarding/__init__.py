"""Passes a client's request to the process of this host that owns its file.

The system gives a connection to any process. As the entry node of a file that it does not own, that
process would exchange one or two messages with the owner, which costs more than the request itself.
So it passes the whole request on, like a load balancer that knows the ring, and sends the bytes of
the answer. Any process may answer any request, so a wrong choice only costs time.

`owners` finds the process, `sender` passes the request over a `connection`, and `receiver` serves
it. With `tickets`, the sender can take back a change that the receiver has not begun.
"""
