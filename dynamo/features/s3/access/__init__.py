"""The part of the S3 API that concerns who may do what: ACLs, bucket policies, CORS and forms."""
