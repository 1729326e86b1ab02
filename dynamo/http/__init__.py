"""The HTTP/1.1 server below the APIs: connections, requests and responses."""
