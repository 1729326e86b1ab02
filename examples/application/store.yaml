# What the application needs from the store. Apply it with: dynamo apply store.yaml
buckets:
  uploads:
    # The page of app.py may upload directly to the bucket.
    cors:
      CORSRules:
        - AllowedOrigins: ["http://localhost:8080", "http://127.0.0.1:8080"]
          AllowedMethods: [GET, PUT]
          AllowedHeaders: ["*"]
          ExposeHeaders: [ETag, Accept-Ranges, Content-Range, Content-Disposition]
    # Files are deleted after 30 days.
    lifecycle:
      Rules:
        - ID: expire-uploads
          Status: Enabled
          Filter: {Prefix: ""}
          Expiration: {Days: 30}
          AbortIncompleteMultipartUpload: {DaysAfterInitiation: 1}
keys:
  # This key can use the files of one bucket, but cannot change its settings.
  app:
    secret_env: APP_SECRET
    read: [uploads]
    write: [uploads]
