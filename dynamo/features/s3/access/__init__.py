"""The operations of S3 that say who may do what: ACLs, bucket policies and CORS."""
