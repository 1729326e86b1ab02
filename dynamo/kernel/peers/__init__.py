"""Requests between nodes over HTTP. `dynamo.kernel.replica` answers them.

client           makes the `Peer` for an address; start here
remote           sorts requests into lanes, and `batch_queue` sends each lane in batches
peer_link        one HTTP request with its signature and its time limit
treq_client      treq, on the connections of `peer_agent`
api              the routes at the other end
message_table    the seam at which features add messages
"""
