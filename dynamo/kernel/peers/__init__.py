"""Requests between nodes over HTTP. `dynamo.kernel.replica` answers them.

remote           a peer: sorts requests into lanes, which `batch_queue` sends; start here
chunk_queue      chunks on their way to a peer, which share requests too
peer_link        one HTTP request with its signature and its time limit
treq_client      treq, on the connections of `peer_agent`
member_tls       the certificates, if the cluster has a secret
api              the routes at the other end
message_table    the seam at which features add messages
"""
