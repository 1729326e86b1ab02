"""Files of buckets with versioning: their old versions, changes of one version, and expiry."""
