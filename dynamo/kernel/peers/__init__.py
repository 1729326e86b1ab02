"""RPC between nodes over HTTP. The request handlers are in `dynamo.kernel.replica`.

- `remote`: the client for one peer; start here
- `batch_queue`, `chunk_queue`: batching of messages and of chunks
- `peer_link`: signing, timeouts and failure reporting for each HTTP request
- `treq_client`, `peer_agent`: the HTTP client and its connection pool
- `authenticator`: the handshake of each connection, which keeps excluded nodes out
- `member_tls`: certificates for mutual TLS
- `api`: the server routes
- `message_table`: the registry of message types
"""
