"""S3 operations for ACLs, bucket policies and CORS."""
