"""All that only a cluster with members of the first release needs (`FORWARDED_WRITES`).

It plugs in as the coordinator's `OlderMembers`, and at the table of messages. The kernel itself
only recognizes such a member (`dynamo.kernel.membership.protocol_versions`).

    service       hands writes over to such members, and keeps from them what they would drop
    responder     takes over their writes and their changes of buckets
    messages      the requests for both
    substitutes   older requests in place of those that they do not know
    tokens        their unsigned context tokens
    members       tells which members they are
"""
