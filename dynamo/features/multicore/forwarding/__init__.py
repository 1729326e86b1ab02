"""Forwards a client request to the local process that owns its file.

The OS hands a connection to an arbitrary process. Coordinating from there would cost more in peer
messages than the request itself, so the whole request is forwarded, as by a token-aware load
balancer. Any process can serve any request, so a wrong choice only adds latency.

`owners` picks the process, `sender` forwards over a `connection`, and `receiver` serves the
request. `tickets` lets the sender revoke writes that the receiver has not started.
"""
