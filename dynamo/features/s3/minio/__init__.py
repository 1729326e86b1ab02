"""MinIO's extensions of the S3 API.

routes             recognizes and answers requests below `/minio/`
health             the results of the health checks
listing_metadata   tags and metadata in listings (`?metadata=true`)
"""
